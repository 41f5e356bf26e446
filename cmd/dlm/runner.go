package main

import (
	"errors"

	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/cmd/dlm/internal/runner"
)

// runnerEnv validates the key and the store's URL, and returns the surroundings of
// dlm run or dlm acquire.
func (a *app) runnerEnv(opts *lockOptions, key string) (runner.Env, error) {
	if err := a.checkKeyToLock(opts, key); err != nil {
		return runner.Env{}, err
	}
	store, err := a.store()
	if err != nil {
		return runner.Env{}, err
	}
	a.warnOfLocalStore(opts, store)
	return runner.Env{
		Store:          store,
		ConnectTimeout: a.connectLimit(),
		Journal: runner.Journal{
			Record:   func(warn func(string, ...any)) runner.Recording { return a.record(store, warn) },
			ExitCode: failureCode,
			Wait:     a.journalWait(),
			Off:      a.journalIsOff(),
		},
		Console:   a.console(),
		Quiet:     opts.quiet,
		LookupEnv: a.LookupEnv,
		System:    a.system,
	}, nil
}

// lock returns the lock that the resolved flags describe.
func (o *lockOptions) lock(key string) runner.Lock {
	return runner.Lock{
		Key:          key,
		Items:        o.items,
		Count:        o.count,
		TTL:          o.ttl,
		Wait:         o.wait,
		Options:      o.acq,
		HideConflict: o.quiet && o.flags.Changed("conflict-exit-code"),
	}
}

// command returns the command that the resolved flags describe.
func (o *runOptions) command(a *app, argv []string) runner.Command {
	cmd := runner.Command{
		Args:         argv,
		Grace:        o.grace,
		MinHold:      o.minHold,
		MaxHold:      o.maxHold,
		LeaveRunning: o.leaveRunning,
		Takeover:     o.takeover,
		RetryFailed:  o.retryFailed,
		Shards:       o.shards,
		ShardFile:    o.shardFile,
		MaxFailures:  o.maxFailures,
	}
	if a.journalURL != "" {
		cmd.Vars = []string{envJournal + "=" + a.journalURL}
	}
	return cmd
}

// exit gives the runner's result its exit code, and applies --conflict-exit-code.
func (o *lockOptions) exit(err error) error {
	if f, ok := errors.AsType[*failure.Error](err); ok && f.Kind == failure.Conflict {
		return &exitError{code: o.conflictCode, err: f.Err}
	}
	return exitFor(err)
}
