package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/sharing"
)

// pageSize is how many keys are read in one call.
const pageSize = 200

func (a *app) lsCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:     "ls [PREFIX]",
		Aliases: []string{"list"},
		Short:   "List locks",
		Long: `List the keys that start with PREFIX and have a holder or a waiter, one line per
holder. HOLDER is [LABEL@]HOST:PID/ID. WAITING is the number of waiters.

The locks of pools, shards and scheduled jobs have their role after the holder,
such as (pool-item) or (running-job). The standbys of --takeover are listed
under KEY/standbys.

Further tables show the items of each pool, and the shards of each group by
member, if there are any.`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			prefix := ""
			if len(args) > 0 {
				prefix = args[0]
				a.warnIfURL(prefix)
			}
			return a.withManager(cmd.Context(), func(ctx context.Context, m *dlm.Manager) error {
				return a.list(ctx, m, prefix, asJSON)
			})
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func (a *app) list(ctx context.Context, m *dlm.Manager, prefix string, asJSON bool) error {
	list, err := listAll(ctx, m, prefix)
	if err != nil {
		return err
	}
	reports := reportAll(list, m.Properties())
	work := findSharedWork(list, prefix)
	if asJSON {
		all, places := make([]lockJSON, len(list)), work.places()
		for i := range list {
			all[i] = lockToJSON(reports[i])
			all[i].placeJSON = places[list[i].Key]
		}
		return output(writeJSON(a.Out, all))
	}
	t := newTable(a.Out, lockColumns...)
	for _, report := range reports {
		t.lock(report)
	}
	if err := t.flush(); err != nil {
		return output(err)
	}
	return output(work.write(a.Out))
}

// reportAll adds its standbys to each running job in a listing.
func reportAll(list []dlm.LockInfo, store driver.Properties) []keyReport {
	byKey := make(map[string]*dlm.LockInfo, len(list))
	for i := range list {
		byKey[list[i].Key] = &list[i]
	}
	reports := make([]keyReport, len(list))
	for i := range list {
		reports[i] = keyReport{LockInfo: &list[i], store: store}
		if key, running := sharing.StandbyKey(&list[i], store); running && byKey[key] != nil {
			reports[i].standbys = sharing.Standbys(byKey[key])
		}
	}
	return reports
}

// listAll reads all pages of a listing.
func listAll(ctx context.Context, m *dlm.Manager, prefix string) (list []dlm.LockInfo, err error) {
	for after := ""; ; after = list[len(list)-1].Key {
		page, err := m.ListLocks(ctx, prefix, after, pageSize)
		list = append(list, page...)
		if err != nil || len(page) < pageSize {
			return list, err
		}
	}
}

// output is the error of writing what was asked for.
func output(err error) error {
	if err == nil {
		return nil
	}
	return exitWith(exitInternal, "cannot write the output: %w", err)
}
