package main

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timespec"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/sharing"
)

func init() { registerCommand((*app).historyCommand) }

const historyHelp = `Show who held KEY, or any key, and how each hold ended, latest first.

dlm serve records all its clients. With a SQLite store, dlm records its own holds
in a file beside the lock file. With any other store, set --journal or
DLM_JOURNAL wherever dlm takes locks, and for this command.

Times are local unless they end in UTC, an offset or a zone such as Asia/Tokyo.
Each stands for the whole day, minute or second that it names:

  03:12  3:12pm  03:12:45    the latest such time; 3am is the minute 03:00
  2h  90m  '1d ago'          that long ago
  'yesterday 03:12'  2026-12-25  '2026-12-25 03:12 UTC'
  2026-12-25T03:12:45+01:00  @1798168320
  'Dec 25 03:12:45'  'Fri Dec 25 03:12:45 UTC 2026'

EXIT is the exit code of dlm run, or ? if it is unknown. An end is "presumed" if
none was recorded: the holder was killed, or could not reach the journal or the
daemon and may have finished its work. A gap is a period that may have further
holds.

An empty result is not an error. The exit code is 64 if no journal is set, and
69 if it cannot be read.`

// historyOptions are the flags of dlm history.
type historyOptions struct {
	flags            *pflag.FlagSet
	at, since, until string
	prefixes         []string
	holder           string
	lost, asJSON     bool
	limit            int
}

func (a *app) historyCommand() *cobra.Command {
	var opts historyOptions
	cmd := &cobra.Command{
		Use:   "history [KEY]",
		Short: "Show who held a key, and how each hold ended",
		Long:  historyHelp,
		Example: `  dlm history deploy --at 03:12
  dlm history nightly --since yesterday
  dlm history --lost --since 2h`,
		RunE: func(cmd *cobra.Command, args []string) error {
			now := time.Now()
			if tz, _ := a.LookupEnv("TZ"); isIgnoredZone(tz, now.Location()) {
				a.say("warning: TZ is %q, which is not a known zone name, so times are in UTC; "+
					"set TZ to a name such as Europe/Berlin, or add an offset to the time, as in 03:12+01:00", tz)
			}
			q, err := opts.query(a, args, now)
			if err != nil {
				return err
			}
			return a.withHistory(cmd.Context(), func(ctx context.Context, r history.Reader) error {
				return a.showHistory(ctx, r, &opts, q, now)
			})
		},
	}
	opts.define(cmd.Flags())
	return cmd
}

var meansUTC = regexp.MustCompile(`(?i)^:?((UTC|GMT)([+-]?0+)?)?$`)

// isIgnoredZone reports whether Go fell back to UTC, as it does for an unknown name or a POSIX rule in TZ.
func isIgnoredZone(tz string, local *time.Location) bool {
	return local.String() == "UTC" && !meansUTC.MatchString(tz)
}

func (o *historyOptions) define(f *pflag.FlagSet) {
	o.flags, f.SortFlags = f, false
	f.StringVar(&o.at, "at", "", "only holds that lasted at this `time`")
	f.StringVar(&o.since, "since", "", "only holds that lasted at or after this `time`")
	f.StringVar(&o.until, "until", "", "only holds that lasted at or before this `time`")
	f.StringArrayVar(&o.prefixes, "prefix", nil, "only keys that start with this `text` (repeatable)")
	f.StringVar(&o.holder, "holder", "", "only holders whose name contains this `text`")
	f.BoolVar(&o.lost, "lost", false, "only holds that expired, were forced or were lost")
	f.IntVar(&o.limit, "limit", history.DefaultLimit, "show at most this many holds; 0 for all")
	f.BoolVar(&o.asJSON, "json", false, "print JSON")
}

// query validates the command line.
func (o *historyOptions) query(a *app, args []string, now time.Time) (q history.Query, err error) {
	if err := checkTimeQuoted(a.args, args, now); err != nil {
		return q, err
	}
	switch {
	case len(args) > 1:
		return q, usageError("got %d keys; give one KEY, or --prefix", len(args))
	case len(args) == 1 && len(o.prefixes) > 0:
		return q, usageError("KEY and --prefix cannot be combined")
	case o.limit < 0:
		return q, usageError("--limit is %d, must be at least 0", o.limit)
	case len(args) == 1:
		if err := a.checkKey(args[0]); err != nil {
			return q, err
		}
		q.Key = args[0]
	}
	q.Prefixes, q.Holder, q.Lost = o.prefixes, sharing.SearchText(strings.TrimSpace(o.holder)), o.lost
	q.Since, q.Until, err = o.period(now)
	return q, err
}

// checkTimeQuoted rejects the second word of a time in place of KEY, as in --since 2h ago.
func checkTimeQuoted(line, args []string, now time.Time) error {
	for i, word := range line {
		flag, value, joined := strings.Cut(word, "=")
		rest := line[i+1:]
		if !joined && len(rest) > 0 {
			value, rest = rest[0], rest[1:]
		}
		if !slices.Contains([]string{"--at", "--since", "--until"}, flag) {
			continue
		}
		for n := len(rest); n > 0; n-- {
			text := value + " " + strings.Join(rest[:n], " ")
			if _, err := timespec.Parse(text, now); err == nil && slices.Contains(args, rest[0]) {
				return usageError("put the time in quotes, as in %s %s, or put KEY before the flags", flag, display.ShellQuote(text))
			}
		}
	}
	return nil
}

// period returns the bounds that the time flags set. A zero time is no bound.
func (o *historyOptions) period(now time.Time) (since, until time.Time, err error) {
	if o.flags.Changed("at") && (o.flags.Changed("since") || o.flags.Changed("until")) {
		return since, until, usageError("--at cannot be combined with --since or --until")
	}
	for _, flag := range []struct{ name, text string }{{"at", o.at}, {"since", o.since}, {"until", o.until}} {
		if !o.flags.Changed(flag.name) {
			continue
		}
		p, err := timespec.Parse(flag.text, now)
		if err == nil && p.Daily && p.To.Before(since) { // --since 03:00 --until 04:00, at 03:30
			p, err = timespec.Parse(flag.text, now.AddDate(0, 0, 1))
		}
		switch {
		case err != nil:
			return since, until, usageError("--%s is %q: %w", flag.name, flag.text, err)
		case flag.name == "until":
			until = p.To
		case p.From.After(now):
			return since, until, usageError("--%s is %s, in the future; it is now %s", flag.name, timespec.Format(p.From), timespec.Format(now))
		case flag.name == "since":
			since = p.From
		default:
			since, until = p.From, p.To
		}
	}
	if !until.IsZero() && until.Before(since) {
		return since, until, usageError("--until is %s, before --since, %s", timespec.Format(until), timespec.Format(since))
	}
	return since, until, nil
}

func (a *app) showHistory(ctx context.Context, r history.Reader, opts *historyOptions, q history.Query, now time.Time) error {
	page, err := readPages(ctx, r, q, opts.limit)
	if err != nil {
		return err
	}
	report := historyReport{query: q, page: page, now: now}
	if len(page.Holds) == 0 && opts.at != "" && q.Key != "" {
		before := q
		before.Since, before.Limit = time.Time{}, history.DefaultLimit
		if earlier, err := r.History(ctx, before); err == nil && len(earlier.Holds) > 0 { // it is only a hint
			report.earlier = new(slices.MaxFunc(earlier.Holds, func(x, y history.Hold) int { return x.End.Compare(y.End) }))
		}
	}
	if opts.asJSON {
		return output(writeJSON(a.Out, report.toJSON()))
	}
	return output(report.write(a.Out))
}

// readPages joins pages until it has limit holds. A limit of 0 means all.
func readPages(ctx context.Context, r history.Reader, q history.Query, limit int) (history.Page, error) {
	all := history.Page{Complete: true}
	for {
		q.Limit = history.MaxLimit
		if limit > 0 {
			q.Limit = min(q.Limit, limit-len(all.Holds))
		}
		page, err := r.History(ctx, q)
		if err != nil {
			return history.Page{}, err
		}
		all.Holds = append(all.Holds, page.Holds...)
		for _, gap := range page.Gaps {
			same := func(g history.Gap) bool { return g.Kind == gap.Kind && g.From.Equal(gap.From) && g.To.Equal(gap.To) }
			if !slices.ContainsFunc(all.Gaps, same) {
				all.Gaps = append(all.Gaps, gap)
			}
		}
		all.Next, all.Complete = page.Next, all.Complete && page.Complete
		if page.Next == "" || limit > 0 && len(all.Holds) >= limit {
			return all, nil
		}
		q.After = page.Next
	}
}
