package main

import (
	"github.com/spf13/pflag"

	"github.com/go-dlm/dlm/internal/shard"
)

// shardOptions are the flags of dlm run for a member of a shard group.
type shardOptions struct {
	shards      int
	shardFile   string
	maxFailures int
}

func (o *shardOptions) defineShards(f *pflag.FlagSet) {
	f.IntVar(&o.shards, "shards", 0, "divide this many shards among the group KEY,\nand run COMMAND for each, with DLM_SHARD")
	f.StringVar(&o.shardFile, "shard-file", "", "like --shards, with a shard's name on each line\nof this `file`, which can change")
	f.IntVar(&o.maxFailures, "max-failures", 0, "leave the group after this many failures in a\nrow of one shard; -1 means never")
}

// shardExclusions returns the exclusions of --shards or --shard-file.
func shardExclusions(flag string) []exclusion {
	return []exclusion{
		{flag, []string{"takeover", "any", "shared", "slots", "resize"}, "each shard is an exclusive lock of its own"},
		{flag, []string{"wait", "no-wait", "conflict-exit-code"}, "a member stays until a signal ends it, with or without shards"},
		{flag, []string{"min-hold", "max-hold"}, "the group decides when a shard moves"},
		{flag, []string{"close"}, "processes that are left running would work beside the shard's next owner"},
	}
}

func (o *runOptions) resolveShards() error {
	numbered, named, limited := o.flags.Changed("shards"), o.flags.Changed("shard-file"), o.flags.Changed("max-failures")
	switch {
	case numbered && named:
		return usageError("--shards cannot be combined with --shard-file: a group's shards have either numbers or names")
	case numbered && (o.shards < 1 || o.shards > shard.MaxShards):
		return usageError("--shards is %d, must be between 1 and %d", o.shards, shard.MaxShards)
	case named && o.shardFile == "":
		return usageError("--shard-file is empty, must be the path of a file")
	case limited && (o.maxFailures == 0 || o.maxFailures < -1):
		return usageError("--max-failures is %d, must be at least 1, or -1 for no limit", o.maxFailures)
	case numbered || named:
		o.acq.NoWait = true // DLM_WAIT does not apply, and --connect-timeout limits the first request
	case limited:
		return usageError("--max-failures needs --shards or --shard-file")
	}
	return nil
}
