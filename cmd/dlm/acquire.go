package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/runner"
)

func init() {
	registerCommand((*app).acquireCommand)
	registerCommand((*app).extendCommand)
}

type handleJSON struct {
	Handle string `json:"handle"`
	Key    string `json:"key"`
	Owner  string `json:"owner"`
	Token  string `json:"token"`
	TTL    int64  `json:"ttl_ms"`
}

func (a *app) acquireCommand() *cobra.Command {
	var opts lockOptions
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "acquire KEY",
		Short: "Take a lock and print a handle for extend and release",
		Long: `Take the lock on KEY, print its handle and exit. Nothing renews the lock, and
nothing stops your work when it expires: set --ttl to cover the work, or call
dlm extend. Prefer dlm run when the work is a single command.

Handles do not work on etcd, ZooKeeper, Consul or PostgreSQL advisory locks,
where a lock ends with the process that acquired it.`,
		Example: `  handle=$(dlm acquire --ttl 10m deploy) || exit
  ./migrate && dlm extend "$handle" && ./rollout
  dlm release "$handle"`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := opts.resolve(a); err != nil {
				return err
			}
			a.handleTTL = opts.ttl
			env, err := a.runnerEnv(&opts, args[0])
			if err != nil {
				return err
			}
			err = runner.Acquire(cmd.Context(), env, opts.lock(args[0]), func(h dlm.Handle) error { return a.writeHandle(h, asJSON) })
			return opts.exit(err)
		},
	}
	opts.define(cmd.Flags())
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON, including the fencing token")
	return cmd
}

func (a *app) writeHandle(h dlm.Handle, asJSON bool) error {
	if asJSON {
		return writeJSON(a.Out, handleJSON{h.String(), h.Key, h.Value, strconv.FormatInt(h.Token, 10), h.TTL.Milliseconds()})
	}
	_, err := fmt.Fprintln(a.Out, h)
	return err
}

func (a *app) extendCommand() *cobra.Command {
	var ttl time.Duration
	cmd := &cobra.Command{
		Use:   "extend HANDLE",
		Short: "Renew a lock taken with acquire",
		Long: `Make the lock last at least --ttl from now. It is never shortened. The exit code
is 79 if the lock is no longer held.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			h, err := dlm.ParseHandle(args[0])
			if err != nil {
				return usageError("the argument is not a complete handle from dlm acquire")
			}
			if !cmd.Flags().Changed("ttl") {
				ttl = h.TTL
			}
			a.handleTTL = ttl
			return a.withHandle(cmd.Context(), h, func(ctx context.Context, m *dlm.Manager) error { return m.ExtendHandle(ctx, h, ttl) })
		},
	}
	durationVar(cmd.Flags(), &ttl, "ttl", "", 0, "new time to live (default: the one given to dlm acquire)")
	return cmd
}

// withHandle is withManager for an operation on a handle.
func (a *app) withHandle(ctx context.Context, h dlm.Handle, fn func(context.Context, *dlm.Manager) error) error {
	store, err := a.store()
	if err != nil {
		return err
	}
	return a.withManagerOn(ctx, store, func(ctx context.Context, m *dlm.Manager) error {
		if err := connect.CheckHandles(m); err != nil {
			return err
		}
		err := fn(ctx, m)
		if errors.Is(err, dlm.ErrLost) {
			return exitWith(exitLost, "the lock on %s (token %d) is not held in %v: it expired, was released, "+
				"or was acquired with another --backend", display.Quote(h.Key), h.Token, store)
		}
		return err
	})
}
