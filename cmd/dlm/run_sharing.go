package main

import (
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/shard"
)

// sharingOptions are the flags of dlm run that divide work among hosts.
type sharingOptions struct {
	takeover    time.Duration
	retryFailed bool
	itemLists   []string // the values of --any
	shards      int
}

func (o *sharingOptions) define(f *pflag.FlagSet) {
	durationVar(f, &o.takeover, "takeover", "", 0, "run on one host; the others stand by this long,\nand take over if it dies")
	f.BoolVar(&o.retryFailed, "retry-failed", false, "with --takeover, also take over after a failure")
	f.StringArrayVar(&o.itemLists, "any", nil, "lock any one of these comma-separated `items` of\nthe pool KEY, and set DLM_ITEM")
	f.IntVar(&o.shards, "shards", 0, "divide this many shards among the group KEY,\nand run COMMAND for each, with DLM_SHARD")
}

// exclusion names flags that cannot be combined with another, and says why.
type exclusion struct {
	flag   string
	others []string
	why    string
}

var exclusions = []exclusion{
	{"takeover", []string{"any", "shared", "slots", "resize"}, "the job has one exclusive lock"},
	{"takeover", []string{"min-hold"}, "--takeover itself keeps the lock after the job"},
	{"takeover", []string{"wait", "no-wait"}, "--takeover sets how long to wait"},
	{"any", []string{"shared", "slots", "resize"}, "each item has one holder"},
	{"any", []string{"min-hold"}, "another host would run the job with another item"},
	{"shards", []string{"takeover", "any", "shared", "slots", "resize"}, "each shard is an exclusive lock of its own"},
	{"shards", []string{"wait", "no-wait", "conflict-exit-code"}, "a member stays until a signal ends it, with or without shards"},
	{"shards", []string{"min-hold", "max-hold"}, "the group decides when a shard moves"},
	{"shards", []string{"close"}, "processes that are left running would work beside the shard's next owner"},
}

// resolveSharing validates the flags that divide work. It comes before the other flags'
// checks, whose defaults it changes.
func (o *runOptions) resolveSharing(a *app) error {
	for _, e := range exclusions {
		if i := slices.IndexFunc(e.others, o.flags.Changed); i >= 0 && o.flags.Changed(e.flag) {
			return usageError("--%s cannot be combined with --%s: %s", e.flag, e.others[i], e.why)
		}
	}
	for _, list := range o.itemLists {
		for item := range strings.SplitSeq(list, ",") {
			// "a, b" on one host and "a,b" on another must mean the same keys.
			o.items = append(o.items, strings.TrimSpace(item))
		}
	}
	switch {
	case slices.Contains(o.items, ""):
		return usageError("--any has an empty item; write --any a,b,c")
	case o.flags.Changed("takeover"):
		return o.resolveTakeover(a)
	case o.retryFailed:
		return usageError("--retry-failed needs --takeover")
	case o.flags.Changed("shards"):
		return o.resolveShards()
	}
	return nil
}

func (o *runOptions) resolveTakeover(a *app) error {
	if o.takeover < time.Second || o.takeover > dlm.MaxTTL {
		return usageError("--takeover is %v, must be between 1s and %v", o.takeover, dlm.MaxTTL)
	}
	o.acq.NoWait = true // a standby never queues, and DLM_WAIT does not apply
	if !o.flags.Changed("ttl") {
		o.ttl = min(o.ttl, o.takeover/3)
	}
	if err := o.positiveDuration(a, "ttl", "DLM_TTL", &o.ttl); err != nil {
		return err
	}
	if o.ttl > o.takeover/2 {
		return usageError("the TTL is %v, must be at most half of --takeover, %v: a standby takes over only after the TTL", o.ttl, o.takeover)
	}
	return nil
}

func (o *runOptions) resolveShards() error {
	if o.shards < 1 || o.shards > shard.MaxShards {
		return usageError("--shards is %d, must be between 1 and %d", o.shards, shard.MaxShards)
	}
	o.acq.NoWait = true // DLM_WAIT does not apply, and --connect-timeout limits the first request
	return nil
}
