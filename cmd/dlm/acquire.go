package main

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/background"
	"github.com/go-dlm/dlm/cmd/dlm/internal/handle"
	"github.com/go-dlm/dlm/cmd/dlm/internal/proc"
	"github.com/go-dlm/dlm/cmd/dlm/internal/runner"
)

func init() { registerCommand((*app).acquireCommand) }

// defaultMaxHold ends a renewed lock that its owner has forgotten.
const defaultMaxHold = 6 * time.Hour

const acquireHelp = `Take the lock on KEY, print its handle and exit. Later steps pass the handle to
dlm check, dlm extend and dlm release. Prefer dlm run for a single command.

With --renew, a background process renews the lock until it is released, the
process --pid ends, or --max-hold passes. Run each step as dlm check HANDLE --
COMMAND, so that it is stopped if the lock is lost.

Without --renew, the lock expires after --ttl unless you call dlm extend. That
does not work on etcd, ZooKeeper, Consul or PostgreSQL advisory locks, where a
lock ends with the process that acquired it.`

type handleJSON struct {
	Handle string   `json:"handle"`
	Key    string   `json:"key"`
	Owner  string   `json:"owner"`
	Token  string   `json:"token"`
	TTL    int64    `json:"ttl_ms"`
	Items  []string `json:"items,omitempty"`
	Tokens []string `json:"tokens,omitempty"` // of the items
}

// acquireOptions are the flags of dlm acquire.
type acquireOptions struct {
	lockOptions
	renew   bool
	pid     int
	renewal runner.Renewal
	asJSON  bool
}

func (a *app) acquireCommand() *cobra.Command {
	var opts acquireOptions
	cmd := &cobra.Command{
		Use:   "acquire KEY",
		Short: "Take a lock and print a handle for later steps",
		Long:  acquireHelp,
		Example: `  handle=$(dlm acquire --renew --pid $$ deploy) || exit
  dlm check "$handle" -- ./migrate && dlm check "$handle" -- ./rollout
  dlm release "$handle"`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := opts.resolve(a); err != nil {
				return err
			}
			return a.acquire(cmd.Context(), &opts, args[0])
		},
	}
	f := cmd.Flags()
	opts.define(f)
	f.BoolVar(&opts.renew, "renew", false, "renew the lock in the background")
	f.IntVar(&opts.pid, "pid", 0, "release the lock when this process ends;\nimplies --renew")
	durationVar(f, &opts.renewal.MaxHold, "max-hold", "", 0, "release the lock after this long, or never with 0;\nimplies --renew (default without --pid: 6h)")
	f.BoolVar(&opts.asJSON, "json", false, "print JSON, including the fencing token")
	return cmd
}

func (o *acquireOptions) resolve(a *app) error {
	if err := o.lockOptions.resolve(a); err != nil {
		return err
	}
	hasPid, hasLimit := o.flags.Changed("pid"), o.flags.Changed("max-hold")
	switch limit := o.renewal.MaxHold; {
	case (hasPid || hasLimit) && o.flags.Changed("renew") && !o.renew:
		return usageError("--pid and --max-hold cannot be combined with --renew=false")
	case limit < 0 || limit > dlm.MaxTTL:
		return usageError("--max-hold is %v, must be between 0 and %v", limit, dlm.MaxTTL)
	case hasPid:
		process, found := proc.Find(o.pid)
		if !found {
			return usageError("--pid is %d, but no such process runs on this host or in this container", o.pid)
		}
		o.renewal.While = &process
	case !hasLimit:
		o.renewal.MaxHold = defaultMaxHold
	}
	o.renew = o.renew || hasPid || hasLimit
	return nil
}

func (a *app) acquire(ctx context.Context, opts *acquireOptions, key string) error {
	self := background.Current()
	if opts.renew && self == nil {
		if err := a.refuseFallback(); err != nil {
			return err
		}
		return a.repeatInBackground()
	}
	if !opts.renew {
		a.handleTTL = opts.ttl
	}
	env, err := a.runnerEnv(&opts.lockOptions, key)
	if err != nil {
		return err
	}
	lock := opts.lock(key)
	write := func(h handle.Handle) error { return a.writeHandle(h, opts.asJSON) }
	if opts.renew {
		return opts.exit(runner.Keep(ctx, env, lock, opts.renewal, self, write))
	}
	return opts.exit(runner.Acquire(ctx, env, lock, write))
}

// repeatInBackground leaves the whole command to a background process. On some stores,
// only the process that has acquired a lock can renew it.
func (a *app) repeatInBackground() error {
	code, err := background.Start(a.args, a.Out)
	switch {
	case err != nil:
		return exitWith(exitInternal, "%w", err)
	case code != 0:
		return &exitError{code: code}
	}
	return nil
}

func (a *app) writeHandle(h handle.Handle, asJSON bool) error {
	if !asJSON {
		_, err := fmt.Fprintln(a.Out, h)
		return err
	}
	first := h.Locks[0]
	out := handleJSON{Handle: h.String(), Key: first.Key, Owner: first.Value, Token: h.Tokens()[0], TTL: first.TTL.Milliseconds()}
	if h.Pool != "" {
		out.Items, out.Tokens = h.Items(), h.Tokens()
	}
	return writeJSON(a.Out, out)
}
