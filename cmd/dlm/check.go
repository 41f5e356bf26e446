package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/handle"
	"github.com/go-dlm/dlm/cmd/dlm/internal/keeper"
	"github.com/go-dlm/dlm/cmd/dlm/internal/runner"
)

func init() {
	registerCommand((*app).checkCommand)
	registerCommand((*app).extendCommand)
}

func (a *app) checkCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "check HANDLE [-- COMMAND [ARGS...]]",
		Short: "Check that a handle's lock is held, or run a step under it",
		Long: `Exit with 0 if the lock from dlm acquire is still held, and with 79 if not. For a
lock from --any, print its items.

With COMMAND, run that under the lock as dlm run does, but leave the lock held.
COMMAND is stopped before the lock expires or is released, and gets DLM_KEY,
DLM_TOKEN and DLM_ITEM. This needs dlm acquire --renew on the same host.`,
		DisableFlagsInUseLine: true,
		Args:                  cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			h, err := parseHandle(args[0])
			switch dash := cmd.ArgsLenAtDash(); {
			case err != nil:
				return err
			case len(args) > 1 && dash == 1:
				return a.runAttached(cmd.Context(), h, args[1:])
			case len(args) > 1 || dash == 1:
				return usageError("write dlm check HANDLE -- COMMAND")
			}
			if err := a.checkHandle(cmd.Context(), h); err != nil || h.Pool == "" {
				return err
			}
			_, err = fmt.Fprintln(a.Out, display.Printable(strings.Join(h.Items(), ",")))
			return output(err)
		},
	}
}

// checkHandle asks the lock's keeper if it can be reached, and otherwise the store.
func (a *app) checkHandle(ctx context.Context, h handle.Handle) error {
	if err := a.askKeeper(ctx, h, (*keeper.Client).Renew); !errors.Is(err, keeper.ErrUnreachable) {
		return keeperFailure(h, err)
	}
	return a.withEachLock(ctx, h, checkLock)
}

// runAttached runs a command under the lock of a keeper.
func (a *app) runAttached(ctx context.Context, h handle.Handle, argv []string) error {
	if h.Socket == "" {
		return usageError("nothing renews this lock; to run a command under it, take it with dlm acquire --renew")
	}
	client, err := a.dialKeeper(ctx, h)
	if err != nil {
		return keeperFailure(h, err)
	}
	defer client.Close()
	if err := interruptible(ctx, client.Attach); err != nil {
		return keeperFailure(h, err)
	}
	env := runner.Env{
		Journal:   runner.Journal{Record: func(func(string, ...any)) runner.Recording { return (*recording)(nil) }},
		Console:   a.console(),
		LookupEnv: a.LookupEnv,
	}
	return exitFor(runner.RunAttached(ctx, env, h, client, argv))
}

func (a *app) extendCommand() *cobra.Command {
	var ttl time.Duration
	cmd := &cobra.Command{
		Use:   "extend HANDLE",
		Short: "Renew a lock taken with acquire",
		Long: `Make the lock last at least --ttl from now. It is never shortened. The exit code
is 79 if the lock is no longer held. A lock from dlm acquire --renew needs no
dlm extend, and is only checked.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			h, err := parseHandle(args[0])
			switch hasTTL := cmd.Flags().Changed("ttl"); {
			case err != nil:
				return err
			case h.Socket != "" && hasTTL:
				return usageError("--ttl does not apply to a lock from dlm acquire --renew")
			case h.Socket != "":
				return a.checkHandle(cmd.Context(), h)
			case !hasTTL:
				ttl = h.Locks[0].TTL
			}
			a.handleTTL = ttl
			return a.withEachLock(cmd.Context(), h, func(ctx context.Context, m *dlm.Manager, lock dlm.Handle) error {
				return cmp.Or(connect.CheckHandles(m), m.ExtendHandle(ctx, lock, ttl))
			})
		},
	}
	durationVar(cmd.Flags(), &ttl, "ttl", "", 0, "new time to live (default: the one given to dlm acquire)")
	return cmd
}
