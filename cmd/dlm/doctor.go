package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/clockskew"
	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/fencetable"
	"github.com/go-dlm/dlm/internal/sqlitefile"
)

// findingJSON is a finding for programs.
type findingJSON struct {
	Severity string `json:"severity"`
	Check    string `json:"check"`
	Server   string `json:"server,omitempty"`
	Detail   string `json:"detail"`
	Fix      string `json:"fix,omitempty"`
}

func (a *app) doctorCommand() *cobra.Command {
	var asJSON, strict, fencing bool
	var servers []string
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Check that the store is configured safely for locks",
		Long: `Check the store's configuration, the journal, and on PostgreSQL and MySQL the
table for fencing. Findings are printed worst first, with a fix:

  critical  locks do not work, or can be lost in normal operation
  warning   locks work, with weaker guarantees or without their history
  unknown   the check could not run, often for lack of a permission
  ok        no problem

The exit code is 78 if a finding is critical, such as an unreachable server.
Locks work without the table for fencing, so it counts only with --fencing.

doctor changes no settings and no existing locks. Like every command, it creates
a missing SQLite file, and with create_schema=true it creates or upgrades the
PostgreSQL or MySQL tables.

--ntp also checks this machine's clock, best against three or more servers.
Locks depend on its offset only if Redis or an SQL server runs on this machine.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var clock *clockskew.Checker
			if cmd.Flags().Changed("ntp") {
				var err error
				if clock, err = clockskew.New(servers, a.clockOptions); err != nil {
					return usageError("--ntp: %w", err)
				}
			}
			store, err := a.store()
			if err != nil {
				return err
			}
			host, canFence := store.Schema.(fencetable.Host)
			if fencing && !canFence {
				return usageError("--fencing checks a table in PostgreSQL or MySQL, but the store is %v", store)
			}
			return a.withManagerOn(cmd.Context(), store, func(ctx context.Context, m *dlm.Manager) error {
				journal := make(chan []dlm.Finding, 1)
				go func() { journal <- a.checkJournal(ctx, store) }()
				more := func(ofStore []dlm.Finding) []dlm.Finding {
					select {
					case findings := <-journal:
						if canFence && !slices.ContainsFunc(ofStore, preventsLogin) {
							findings = append(findings, a.checkFencing(ctx, host.Fence(), fencing))
						}
						return findings
					case <-ctx.Done():
						return nil
					}
				}
				return a.doctor(ctx, store, m, clock, more, asJSON, strict)
			})
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.Flags().BoolVar(&strict, "strict", false, "also exit with 78 for a warning")
	cmd.Flags().BoolVar(&fencing, "fencing", false, "exit with 78 unless fencing tokens can be checked in the store's database")
	cmd.Flags().StringSliceVar(&servers, "ntp", nil, "NTP `servers` to compare the clock with, as HOST[:PORT]")
	return cmd
}

// checkStore returns the store's findings. The checks may take long on a large
// cluster, so --connect-timeout applies to a single read made next to them.
func (a *app) checkStore(ctx context.Context, store *dlmurl.Store, m *dlm.Manager) ([]dlm.Finding, error) {
	checkCtx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stopTimer := a.connectTimer(ctx, store, cancel)
	defer stopTimer()
	go func() {
		if _, err := m.GetLock(checkCtx, "dlm-doctor"); err == nil || errors.Is(err, dlm.ErrInvalid) {
			stopTimer()
		}
	}()
	findings, err := m.Check(checkCtx)
	if store.Name == "sqlite" && errors.Is(err, errors.ErrUnsupported) {
		if disk := sqlitefile.CheckSpace(store.File); disk != nil {
			findings, err = disk, nil
		}
	}
	timeout, timedOut := errors.AsType[connect.NoResponseError](context.Cause(checkCtx))
	switch {
	case errors.Is(err, errors.ErrUnsupported):
		a.say("%v is usable and has no settings to check", store)
	case timedOut:
		findings = []dlm.Finding{{
			Check: "connection", Severity: dlm.SeverityCritical, Detail: timeout.Describe(ctx, store, nil),
			Fix: "check the URL and the server; a longer --connect-timeout may show more findings",
		}}
	case err != nil:
		return nil, err
	}
	for i, f := range findings {
		if f.Check == "connection" && f.Server == "" && !timedOut {
			findings[i].Server = strings.Join(store.Addrs, ",") // the client's own timeout came first
		}
	}
	return append(findings, store.Notes...), nil
}

// doctor checks the store, and adds the findings of the clock and of more unless they are nil.
func (a *app) doctor(ctx context.Context, store *dlmurl.Store, m *dlm.Manager, clock *clockskew.Checker,
	more func(ofStore []dlm.Finding) []dlm.Finding, asJSON, strict bool,
) error {
	findings, err := a.checkStore(ctx, store, m)
	if err != nil {
		return err
	}
	findings = append(findings, checkClockRate(sampleClockRate)...)
	if clock != nil {
		r, err := clock.Check(ctx)
		if err != nil {
			return err
		}
		findings = append(findings, clockFindings(r)...)
	}
	if more != nil {
		findings = append(findings, more(findings)...)
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	slices.SortStableFunc(findings, func(x, y dlm.Finding) int { return int(y.Severity) - int(x.Severity) })
	if asJSON {
		list := []findingJSON{}
		for _, f := range findings {
			list = append(list, findingJSON{f.Severity.String(), f.Check, f.Server, f.Detail, f.Fix})
		}
		err = writeJSON(a.Out, list)
	} else {
		err = a.printFindings(findings)
	}
	if err != nil {
		return output(err)
	}
	count := map[dlm.Severity]int{}
	for _, f := range findings {
		count[f.Severity]++
	}
	bad := count[dlm.SeverityCritical]
	if strict {
		bad += count[dlm.SeverityWarning]
	}
	if bad > 0 {
		return exitWith(exitUnfit, "the store has problems: %d critical, %d warnings",
			count[dlm.SeverityCritical], count[dlm.SeverityWarning])
	}
	return nil
}

// clockFindings is what a check of this machine's clock has found.
func clockFindings(r clockskew.Result) []dlm.Finding {
	f := dlm.Finding{
		Check:    "local clock",
		Severity: dlm.SeverityUnknown,
		Detail:   fmt.Sprintf("%v: %v", r.Verdict, r),
	}
	switch r.Verdict {
	case clockskew.Fine:
		f.Severity = dlm.SeverityOK
	case clockskew.Skewed:
		f.Severity = dlm.SeverityWarning
		f.Detail += "; locks depend on it only if Redis or an SQL server runs here"
		f.Fix = "run a time service such as chrony on this machine"
	}
	list := []dlm.Finding{f}
	for _, e := range r.Errors {
		list = append(list, dlm.Finding{
			Check: "ntp", Severity: dlm.SeverityUnknown, Server: e.Server,
			Detail: fmt.Sprintf("no valid response: %v", e.Err),
		})
	}
	return list
}

// printFindings writes findings for people to read.
func (a *app) printFindings(findings []dlm.Finding) error {
	rows := make([][3]string, len(findings))
	var width [3]int
	for i, f := range findings {
		rows[i] = [3]string{f.Severity.String(), f.Check, f.Server}
		if f.Server == "" {
			rows[i][2] = "-"
		}
		for j, cell := range rows[i] {
			width[j] = max(width[j], len(cell))
		}
	}
	var b strings.Builder
	for i, f := range findings {
		for j, cell := range rows[i] {
			fmt.Fprintf(&b, "%-*s  ", width[j], display.Printable(cell))
		}
		b.WriteString(display.Printable(f.Detail) + "\n")
		indent := "    fix: "
		for line := range strings.Lines(f.Fix) {
			b.WriteString(indent + display.Printable(strings.TrimSuffix(line, "\n")) + "\n")
			indent = "         "
		}
	}
	_, err := a.Out.Write([]byte(b.String()))
	return err
}
