package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/internal/sharing"
)

func (a *app) watchCommand() *cobra.Command {
	var asJSON bool
	var interval time.Duration
	cmd := &cobra.Command{
		Use:   "watch KEY",
		Short: "Print changes to the holders and waiters of a key",
		Long: `Print the state of KEY now and after each change, until interrupted. Renewals
are not shown. The store is polled, so a lock that lasts less than --interval
can be missed.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if interval < 10*time.Millisecond {
				return usageError("--interval is %v, must be at least 10ms", interval)
			}
			if err := a.checkKey(args[0]); err != nil {
				return err
			}
			return a.withManager(cmd.Context(), func(ctx context.Context, m *dlm.Manager) error {
				return a.watch(ctx, m, args[0], interval, asJSON)
			})
		},
	}
	durationVar(cmd.Flags(), &interval, "interval", "", 500*time.Millisecond, "time between polls")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print one JSON object per line")
	return cmd
}

// watch prints changes until the context ends. A store that has answered once
// may fail for a while.
func (a *app) watch(ctx context.Context, m *dlm.Manager, key string, interval time.Duration, asJSON bool) error {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	last, failing := "", false
	for {
		info, err := readKey(ctx, m, key)
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil && last == "":
			return err
		case err != nil && !failing:
			a.say("%s; retrying", display.PlainError(err))
		case err == nil && failing:
			a.say("the store is reachable again")
		}
		failing = err != nil
		if err == nil {
			if now := fingerprint(info); now != last {
				last = now
				if err := a.printChange(info, asJSON); err != nil {
					return output(err)
				}
			}
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// fingerprint changes when holders, their roles, waiters or standbys do.
func fingerprint(info keyReport) string {
	var b strings.Builder
	fmt.Fprintln(&b, info.Limit)
	for _, h := range info.Holders {
		fmt.Fprintf(&b, "%q %d %v %s\n", h.Owner, h.Token, h.Mode, sharing.DescribeHolder(h, info.store).Role)
	}
	for _, w := range info.Waiters {
		fmt.Fprintf(&b, "%q %v\n", w.Owner, w.Mode)
	}
	for _, s := range info.standbys {
		fmt.Fprintf(&b, "%q\n", s.Owner)
	}
	return b.String()
}

func (a *app) printChange(info keyReport, asJSON bool) error {
	now := time.Now().UTC().Format("2006-01-02T15:04:05.000Z")
	if asJSON {
		out := lockToJSON(info)
		out.Time = now
		return writeJSON(a.Out, out)
	}
	holders := make([]string, 0, len(info.Holders))
	for _, h := range info.Holders {
		holder := cell(sharing.DescribeHolder(h, info.store))
		holders = append(holders, fmt.Sprintf("%s (token %d, %v)", holder, h.Token, h.Mode))
	}
	state := "free"
	if len(holders) > 0 {
		state = "held by " + strings.Join(holders, ", ")
	}
	state += fmt.Sprintf("; %d waiting", len(info.Waiters))
	if len(info.standbys) > 0 {
		state += fmt.Sprintf(" and %d standing by", len(info.standbys))
	}
	_, err := fmt.Fprintln(a.Out, now, display.Quote(info.Key), state)
	return err
}
