package main

import (
	"slices"
	"time"

	"github.com/spf13/pflag"

	"github.com/go-dlm/dlm"
)

// sharingOptions are the flags of dlm run that divide work among hosts.
type sharingOptions struct {
	takeover    time.Duration
	retryFailed bool
	shardOptions
}

func (o *sharingOptions) define(f *pflag.FlagSet) {
	durationVar(f, &o.takeover, "takeover", "", 0, "run on one host; the others stand by this long,\nand take over if it dies")
	f.BoolVar(&o.retryFailed, "retry-failed", false, "with --takeover, also take over after a failure")
	o.defineShards(f)
}

// exclusion names flags that cannot be combined with another, and says why.
type exclusion struct {
	flag   string
	others []string
	why    string
}

func (e exclusion) check(f *pflag.FlagSet) error {
	if i := slices.IndexFunc(e.others, f.Changed); i >= 0 && f.Changed(e.flag) {
		return usageError("--%s cannot be combined with --%s: %s", e.flag, e.others[i], e.why)
	}
	return nil
}

var exclusions = []exclusion{
	{"takeover", []string{"any", "shared", "slots", "resize"}, "the job has one exclusive lock"},
	{"takeover", []string{"min-hold"}, "--takeover itself keeps the lock after the job"},
	{"takeover", []string{"wait", "no-wait"}, "--takeover sets how long to wait"},
	{"any", []string{"min-hold"}, "another host would run the job with another item"},
}

// resolveSharing validates the flags that divide work. It comes before the other flags'
// checks, whose defaults it changes.
func (o *runOptions) resolveSharing(a *app) error {
	for _, e := range slices.Concat(exclusions, shardExclusions("shards"), shardExclusions("shard-file")) {
		if err := e.check(o.flags); err != nil {
			return err
		}
	}
	if err := o.resolveShards(); err != nil {
		return err
	}
	switch {
	case o.flags.Changed("takeover"):
		return o.resolveTakeover(a)
	case o.retryFailed:
		return usageError("--retry-failed needs --takeover")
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
