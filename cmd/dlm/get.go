package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/internal/sharing"
)

func (a *app) getCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "get KEY",
		Short: "Show the holders and waiters of a key",
		Long: `Show the holders of KEY, its waiters in queue order, and the standbys of a job
with --takeover. A free key is not an error. The state can change at any time:
to act only if the key is free, use dlm run --no-wait.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := a.checkKey(args[0]); err != nil {
				return err
			}
			return a.withManager(cmd.Context(), func(ctx context.Context, m *dlm.Manager) error {
				info, err := readKey(ctx, m, args[0])
				if err != nil {
					return err
				}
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

// readKey reads a key, and the standbys if a running job holds it.
func readKey(ctx context.Context, m *dlm.Manager, key string) (keyReport, error) {
	info, err := m.GetLock(ctx, key)
	if err != nil {
		return keyReport{}, err
	}
	report := keyReport{LockInfo: info, store: m.Properties()}
	if standbyKey, running := sharing.StandbyKey(info, report.store); running {
		standbys, err := m.GetLock(ctx, standbyKey)
		if err != nil {
			return keyReport{}, err
		}
		report.standbys = sharing.Standbys(standbys)
	}
	info.Key = redactKey(info.Key)
	return report, nil
}

// show writes a key for people to read. An empty line separates the columns of two tables.
func (a *app) show(info keyReport) error {
	t := newTable(a.Out, lockColumns...)
	t.lock(info)
	if len(info.Waiters) > 0 {
		t.row()
		t.row("WAITER", "MODE", "WAITING")
	}
	for _, w := range info.Waiters {
		t.row(cell(sharing.DescribeWaiter(w.Owner)), w.Mode.String(), display.Round(w.Waiting).String())
	}
	if len(info.standbys) > 0 {
		t.row()
		t.row("STANDBY", "WAITING")
	}
	for _, s := range info.standbys {
		t.row(display.Quote(sharing.Describe(s.Owner).Value()), display.Round(s.Waiting).String())
	}
	return t.flush()
}
