package main

import (
	"cmp"
	"context"
	"errors"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/handle"
	"github.com/go-dlm/dlm/cmd/dlm/internal/keeper"
)

func (a *app) releaseCommand() *cobra.Command {
	var asJSON, force bool
	var token int64
	cmd := &cobra.Command{
		Use:   "release {HANDLE | --force KEY [--token N]}",
		Short: "Release a lock by its handle, or by force",
		Long: `Release a lock taken with dlm acquire. The exit code is 79 if it was no longer
held. Commands that dlm check runs under the lock are stopped first.

With --force, remove all locks on KEY, whoever holds them. A live holder keeps
working until its next renewal, while another process may already hold the key,
so do this only if the holder is gone. --token protects a lock that has changed
hands in the meantime. What was removed is printed on standard error; dlm history
shows it, and by whom, if there is a journal. The exit code is 1 if there was
nothing to remove.`,
		DisableFlagsInUseLine: true,
		Args:                  cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			switch hasToken := cmd.Flags().Changed("token"); {
			case hasToken && !force:
				return usageError("--token needs --force")
			case hasToken && token < 1:
				return usageError("--token is %d, must be at least 1", token)
			case !force:
				return a.releaseHandle(cmd.Context(), args[0], asJSON)
			}
			if err := a.checkKey(args[0]); err != nil {
				return err
			}
			return a.withManager(cmd.Context(), func(ctx context.Context, m *dlm.Manager) error {
				return a.forceRelease(ctx, m, args[0], token, asJSON)
			})
		},
	}
	f := cmd.Flags()
	f.BoolVar(&force, "force", false, "remove another holder's lock")
	f.Int64Var(&token, "token", 0, "with --force, remove only the lock with this fencing token")
	f.BoolVar(&asJSON, "json", false, "print what was removed as JSON")
	return cmd
}

func (a *app) releaseHandle(ctx context.Context, text string, asJSON bool) error {
	h, err := parseHandle(text)
	if err != nil {
		return usageError("%w; to take a key away from its holder, add --force", err)
	}
	if err := a.releaseLocks(ctx, h); err != nil || !asJSON {
		return err
	}
	for _, lock := range h.Locks {
		holder := holderJSON{Owner: lock.Value, Token: strconv.FormatInt(lock.Token, 10), Mode: lock.Mode.String(), TTL: lock.TTL.Milliseconds()}
		if err := writeJSON(a.Out, removedJSON{lock.Key, []holderJSON{holder}}); err != nil {
			return output(err)
		}
	}
	return nil
}

// releaseLocks has the keeper release the locks. If none responds, it releases them in the store.
func (a *app) releaseLocks(ctx context.Context, h handle.Handle) error {
	if h.Socket == "" {
		return a.withEachLock(ctx, h, func(ctx context.Context, m *dlm.Manager, lock dlm.Handle) error {
			return cmp.Or(connect.CheckHandles(m), m.ReleaseHandle(ctx, lock))
		})
	}
	err := a.askKeeper(ctx, h, (*keeper.Client).Release)
	if !errors.Is(err, keeper.ErrUnreachable) && !errors.Is(err, keeper.ErrEnded) && !errors.Is(err, keeper.ErrSilent) {
		return keeperFailure(h, err)
	}
	// When a keeper loses one item, it gives up the others. So check all before releasing any.
	return a.withEachLock(ctx, h, checkLock, func(ctx context.Context, m *dlm.Manager, lock dlm.Handle) error {
		if err := releaseWithoutKeeper(ctx, m, lock); err != nil && !errors.Is(err, dlm.ErrLost) {
			return err
		}
		keeper.Remove(h.Socket)
		return nil
	})
}

// releaseWithoutKeeper releases a renewed lock without the process that has acquired it.
func releaseWithoutKeeper(ctx context.Context, m *dlm.Manager, lock dlm.Handle) error {
	if !m.Properties().SessionLeases {
		return m.ReleaseHandle(ctx, lock)
	}
	// The lock belongs to the keeper's session. The token alone could match a lock of another store.
	if err := checkLock(ctx, m, lock); err != nil {
		return err
	}
	_, err := m.ForceRelease(ctx, lock.Key, lock.Token)
	return err
}

func (a *app) forceRelease(ctx context.Context, m *dlm.Manager, key string, token int64, asJSON bool) error {
	removed, err := m.ForceRelease(ctx, key, token)
	if err != nil && len(removed) == 0 {
		return err
	}
	for _, h := range removed {
		a.say("removed the lock on %s by force: token %d, owner %s, %s, held for %v, %s remaining",
			display.Quote(key), h.Token, display.Holder(h.Owner), h.Mode, display.Round(h.Held), remaining(h))
	}
	if asJSON {
		if err := writeJSON(a.Out, removedJSON{redactKey(key), holdersToJSON(removed, m.Properties())}); err != nil {
			return output(err)
		}
	}
	switch {
	case len(removed) > 0:
		return err // about the holders that were not removed
	case token != 0:
		return exitWith(exitNothing, "no lock on %s has the token %d", display.Quote(key), token)
	}
	return exitWith(exitNothing, "nobody holds %s", display.Quote(key))
}
