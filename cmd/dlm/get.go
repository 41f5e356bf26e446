package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
)

func (a *app) getCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "get KEY",
		Short: "Show the holders and waiters of a key",
		Long: `Show the holders of KEY and its waiters in queue order. A free key is not an
error. The state can change at any time: to act only if the key is free, use
dlm run --no-wait.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := a.checkKey(args[0]); err != nil {
				return err
			}
			return a.withManager(cmd.Context(), func(ctx context.Context, m *dlm.Manager) error {
				info, err := m.GetLock(ctx, args[0])
				if err != nil {
					return err
				}
				info.Key = redactKey(info.Key)
				if asJSON {
					return output(writeJSON(a.Out, lockToJSON(info)))
				}
				return output(a.show(info))
			})
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// show writes a key for people to read.
func (a *app) show(info *dlm.LockInfo) error {
	t := newTable(a.Out, lockColumns...)
	t.lock(info)
	if err := t.flush(); err != nil || len(info.Waiters) == 0 {
		return err
	}
	fmt.Fprintln(a.Out)
	t = newTable(a.Out, "WAITER", "MODE", "WAITING")
	for _, w := range info.Waiters {
		t.row(display.Quote(w.Owner), w.Mode.String(), display.Round(w.Waiting).String())
	}
	return t.flush()
}
