//go:build !no_serve

package main

import (
	"context"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/daemon"
)

func init() { registerCommand((*app).uiCommand) }

func (a *app) uiCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ui",
		Short: "Serve a web dashboard of locks, holders and waiters",
		Long: `Serve a web dashboard for the store that --backend names.

It is read-only unless --allow-force is set. Without --clients-file, every local
user can open it. Beyond loopback it needs authentication and TLS, which work
as in dlm serve. It shows the same history as dlm history.

The exit code is 78 for invalid settings and 69 if the dashboard cannot start.`,
		Example: "  dlm ui --backend redis://localhost",
		Args:    cobra.NoArgs,
	}
	cmd.Flags().SortFlags = false
	ui := daemon.NewUI(cmd.Flags())
	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return a.runUI(cmd.Context(), ui) }
	return cmd
}

func (a *app) runUI(ctx context.Context, ui daemon.UI) error {
	if err := ui.Load(); err != nil {
		return a.invalidSettings(err)
	}
	store, err := a.store()
	if err != nil {
		return err
	}
	openCtx, cancel := context.WithTimeout(ctx, a.connectTimeout)
	defer cancel()
	backend, err := store.Open(openCtx)
	if err != nil {
		return unavailable(ctx, store, err)
	}
	defer backend.Close()
	if recording := a.record(store, a.say); recording != nil {
		defer recording.Close(timeouts.Journal)
		ui.History = a.storeHistory(recording.journal, func() (*dlmurl.Store, error) { return store, nil })
		ui.OnForce = recording.forced
	}
	return runServer(ctx, func(ctx context.Context, reload <-chan os.Signal) error {
		return ui.Run(ctx, store, backend, a.Err, reload)
	})
}

// forced records a forced release from the dashboard, which uses no manager.
func (r *recording) forced(key string, removed []driver.HolderInfo, by string) {
	now := time.Now()
	for _, h := range removed {
		r.recorder.End(history.Hold{
			Key: key, Token: h.Token, Owner: h.Owner, Mode: h.Mode, TTL: h.TTL,
			Start: now.Add(-h.Held), StartUnknown: h.Held == 0, End: now, Outcome: history.Forced, ForcedBy: by,
		})
	}
}
