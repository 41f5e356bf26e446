package main

import (
	"cmp"
	"fmt"
	"os"
	"time"

	"github.com/spf13/pflag"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/internal/setting"
)

const (
	maxSlots = 1 << 30
	// maxLabel leaves room for a host name and a process ID in dlm.LockConfig.Label.
	maxLabel = 64
)

// lockOptions are the flags that dlm run and dlm acquire share.
type lockOptions struct {
	flags        *pflag.FlagSet
	ttl          time.Duration
	wait         time.Duration // 0 means no limit
	acq          dlm.AcquireOptions
	items        []string // if not nil, the key names a pool, and the lock is on one of these
	itemLists    []string // the values of --any
	count        int
	exclusive    bool
	quiet        bool
	verbatim     bool
	conflictCode int
}

// flagAliases are the long names that flock(1) uses.
var flagAliases = map[string]string{"timeout": "wait", "nonblock": "no-wait", "nonblocking": "no-wait", "nb": "no-wait"}

func (o *lockOptions) define(f *pflag.FlagSet) {
	o.flags, f.SortFlags = f, false
	f.SetNormalizeFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
		return pflag.NormalizedName(cmp.Or(flagAliases[name], name))
	})
	f.BoolVarP(&o.acq.NoWait, "no-wait", "n", false, "fail at once if the lock is held")
	durationVar(f, &o.wait, "wait", "w", 0, "fail after waiting this long (alias --timeout)")
	f.IntVarP(&o.conflictCode, "conflict-exit-code", "E", exitNotAcquired, "exit code if the lock is held")
	f.BoolVarP(&o.quiet, "quiet", "q", false, "hide progress; with -E, also hide a conflict")
	f.BoolVarP(&o.acq.Shared, "shared", "s", false, "take a shared lock")
	f.BoolVarP(&o.exclusive, "exclusive", "x", false, "take an exclusive lock (the default)")
	f.IntVar(&o.acq.Limit, "slots", 1, "allow this many holders at once")
	f.BoolVar(&o.acq.Resize, "resize", false, "change the key's capacity to --slots, or wait\nuntil that is possible")
	f.StringArrayVar(&o.itemLists, "any", nil, "lock any one of these comma-separated `items` of\nthe pool KEY; commands get it as DLM_ITEM")
	f.IntVar(&o.count, "count", 1, "with --any, lock this many items together")
	f.StringVar(&o.acq.Label, "label", "", "name to show in dlm ls")
	f.BoolVar(&o.verbatim, "verbatim", false, "accept a KEY or item that looks like a mistake")
	durationVar(f, &o.ttl, "ttl", "", 30*time.Second, "expiry if the lock is not renewed")
}

// resolve applies the environment and validates the flags.
func (o *lockOptions) resolve(a *app) error {
	if err := o.resolvePool(); err != nil {
		return err
	}
	if o.flags.Changed("wait") && o.wait == 0 {
		o.acq.NoWait = true // as in flock -w 0
	}
	if err := o.positiveDuration(a, "ttl", "DLM_TTL", &o.ttl); err != nil {
		return err
	}
	if !o.acq.NoWait {
		if err := o.positiveDuration(a, "wait", "DLM_WAIT", &o.wait); err != nil {
			return err
		}
	}
	switch slots := o.acq.Limit; {
	case o.ttl < dlm.MinTTL || o.ttl > dlm.MaxTTL:
		return usageError("the TTL is %v, must be between %v and %v", o.ttl, dlm.MinTTL, dlm.MaxTTL)
	case o.wait != 0 && o.acq.NoWait:
		return usageError("--wait and --no-wait cannot be combined")
	case slots < 1 || slots > maxSlots:
		return usageError("--slots is %d, must be between 1 and %d", slots, maxSlots)
	case o.acq.Shared && (slots > 1 || o.exclusive):
		return usageError("--shared cannot be combined with --slots or --exclusive")
	case o.acq.Resize && (!o.flags.Changed("slots") || o.acq.Shared):
		return usageError("--resize needs --slots, and cannot be combined with --shared")
	case o.acq.Resize && o.acq.NoWait:
		return usageError("--resize may have to wait; add --wait TIME, and leave out --no-wait")
	case o.conflictCode < 0 || o.conflictCode > 255:
		return usageError("--conflict-exit-code is %d, must be between 0 and 255", o.conflictCode)
	}
	return o.resolveLabel()
}

// resolvePool validates --any and --count.
func (o *lockOptions) resolvePool() (err error) {
	oneHolder := exclusion{"any", []string{"shared", "slots", "resize"}, "each item has one holder"}
	if err := oneHolder.check(o.flags); err != nil {
		return err
	}
	if o.items, err = parseItems(o.itemLists, o.verbatim); err != nil {
		return err
	}
	switch {
	case o.flags.Changed("count") && o.items == nil:
		return usageError("--count needs --any")
	case o.count < 1 || o.count > dlm.MaxMultiKeys:
		return usageError("--count is %d, must be between 1 and %d", o.count, dlm.MaxMultiKeys)
	case o.items != nil && o.count > len(o.items):
		return usageError("--count is %d, but --any lists only %d", o.count, len(o.items))
	}
	return nil
}

// positiveDuration checks a duration flag, or reads its variable if the flag is
// absent.
func (o *lockOptions) positiveDuration(a *app, flag, variable string, value *time.Duration) (err error) {
	source := "--" + flag
	if !o.flags.Changed(flag) {
		text, _ := a.LookupEnv(variable)
		if text == "" {
			return nil
		}
		if *value, err = parseDuration(text); err != nil {
			return usageError("%s is %q, %w", variable, text, err)
		}
		source = variable
	}
	if *value <= 0 {
		return usageError("%s is %v, must be above 0", source, *value)
	}
	return nil
}

// resolveLabel turns --label into LABEL@HOST:PID, so that the holder can still
// be found.
func (o *lockOptions) resolveLabel() error {
	label := setting.Label(o.acq.Label)
	if len(label) > maxLabel || display.Printable(label) != label {
		return usageError("--label must be printable text of at most %d bytes", maxLabel)
	}
	if label != "" {
		host, _ := os.Hostname()
		label = fmt.Sprintf("%s@%.52s:%d", label, setting.Label(host), os.Getpid())
	}
	o.acq.Label = label
	return nil
}
