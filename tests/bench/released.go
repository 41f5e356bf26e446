package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-dlm/dlm/tests/servers"
)

// releasedCommand measures each store after it has seen many distinct keys.
const releasedCommand = "released"

var (
	releasedFigures = []string{"Data, MiB", "Server memory, MiB", "Disk, MiB", "Client heap, MiB", "List, ms", "Pair p50, µs"}
	releasedHeads   = append([]string{"Store", "Released keys", "Idle, s"}, releasedFigures...)
)

// releasedReport is the file that -json asks for. It omits stores that failed.
type releasedReport struct {
	Released []releasedSummary `json:"released"`
}

// releasedSummary has a store's first row and its last two, each by releasedHeads.
type releasedSummary struct {
	Store  string            `json:"store"`
	Keys   int               `json:"keys"`
	Before map[string]string `json:"before"`
	Loaded map[string]string `json:"loaded"`
	Rested map[string]string `json:"rested"`
}

// releasedSettings are the flags of releasedCommand.
type releasedSettings struct {
	kinds        []releasedKind
	totals       []int
	budget, rest time.Duration
	json         string
}

func parseReleased(args []string, stderr io.Writer) (*releasedSettings, error) {
	set := &releasedSettings{kinds: releasedKinds, totals: []int{100_000, 1_000_000}}
	flags := flag.NewFlagSet("bench "+releasedCommand, flag.ContinueOnError)
	flags.SetOutput(stderr)
	flags.Func("b", "`stores`, with commas (default "+strings.Join(releasedNames(), ",")+")", set.setKinds)
	flags.Func("keys", "rising `counts` of keys at which to measure (default 100000,1000000)", set.setTotals)
	flags.DurationVar(&set.budget, "budget", 35*time.Second, "longest load of one store for one count")
	flags.DurationVar(&set.rest, "rest", 90*time.Second, "shortest idle time before the second measurement")
	flags.StringVar(&set.json, "json", "", "write a summary for publish to this `file`")
	switch err := flags.Parse(args); {
	case errors.Is(err, flag.ErrHelp):
		return nil, err
	case err != nil:
		return nil, errUsage
	case flags.NArg() > 0 || set.budget <= 0 || set.rest < 0:
		fmt.Fprintln(stderr, "bench: released takes no arguments, a positive -budget and a -rest that is not negative")
		return nil, errUsage
	}
	return set, nil
}

func (set *releasedSettings) setKinds(text string) error {
	set.kinds = nil
	for name := range strings.SplitSeq(text, ",") {
		i := slices.Index(releasedNames(), name)
		if i < 0 {
			return fmt.Errorf("there is no store %q", name)
		}
		set.kinds = append(set.kinds, releasedKinds[i])
	}
	return nil
}

func (set *releasedSettings) setTotals(text string) error {
	set.totals = nil
	previous := 0
	for part := range strings.SplitSeq(text, ",") {
		n, err := strconv.Atoi(part)
		if err != nil || n <= previous {
			return fmt.Errorf("%q is not a number above %d", part, previous)
		}
		set.totals, previous = append(set.totals, n), n
	}
	return nil
}

// measureReleased loads one store at a time, so each is idle while the others work.
// A store that fails is left out of later steps, and its earlier rows are kept.
func measureReleased(ctx context.Context, args []string, tb servers.TB, stdout, stderr io.Writer) error {
	set, err := parseReleased(args, stderr)
	if err != nil {
		return err
	}
	var runs []*releasedRun
	for _, kind := range set.kinds {
		runs = append(runs, &releasedRun{releasedKind: kind, log: stderr})
	}
	forEach := func(step func(*releasedRun) error) {
		for _, r := range runs {
			if r.err == nil {
				r.err = new(processTB).run(func() error { return step(r) })
			}
		}
	}
	forEach(func(r *releasedRun) error { return r.begin(ctx, tb) })
	for _, total := range set.totals {
		forEach(func(r *releasedRun) error {
			if err := r.measureAfter(ctx, set.rest); err != nil {
				return err
			}
			return r.load(ctx, total, set.budget)
		})
	}
	forEach(func(r *releasedRun) error { return r.measureAfter(ctx, set.rest) })

	var lines [][]string
	report := &releasedReport{Released: []releasedSummary{}}
	for _, r := range runs {
		if lines = append(lines, r.lines...); r.err != nil {
			err = errors.Join(err, fmt.Errorf("%s: %w", r.name, r.err))
		} else {
			report.Released = append(report.Released, r.summary())
		}
	}
	writeTable(stdout, releasedHeads, lines)
	if set.json == "" {
		return err
	}
	return errors.Join(err, writeJSON(set.json, report))
}

// releasedRun is the measurement of one store.
type releasedRun struct {
	releasedKind
	log    io.Writer
	store  releasedStore
	client *subprocess[releasedRequest, releasedReply]
	keys   int       // released so far
	loaded time.Time // the end of the last load; zero before the first
	lines  [][]string
	err    error
}

func (r *releasedRun) begin(ctx context.Context, tb servers.TB) (err error) {
	r.store = r.start(tb)
	if r.client, err = startSubprocess[releasedRequest, releasedReply](ctx, tb, r.log, releasedClientCommand, r.store.url); err != nil {
		return err
	}
	_, err = r.client.ask(releasedRequest{}) // connects and creates the schema, outside the baseline
	return err
}

func (r *releasedRun) load(ctx context.Context, total int, budget time.Duration) error {
	reply, err := r.client.ask(releasedRequest{Total: total, Budget: budget})
	if err != nil {
		return err
	}
	r.keys, r.loaded = reply.Keys, time.Now()
	return r.measureAfter(ctx, 0)
}

// measureAfter adds a row once the store has been idle for some time. It reads the
// sizes first, because the timed calls may trigger a cleanup.
func (r *releasedRun) measureAfter(ctx context.Context, rest time.Duration) error {
	title, idle := r.name, "-"
	if !r.loaded.IsZero() {
		select {
		case <-time.After(time.Until(r.loaded.Add(rest))):
		case <-ctx.Done():
			return ctx.Err()
		}
		title, idle = "", fmt.Sprintf("%.0f", time.Since(r.loaded).Seconds())
	}
	data, memory, disk := r.store.sizes()
	reply, err := r.client.ask(releasedRequest{})
	if err != nil {
		return err
	}
	list := show(reply.ListMicros / 1000)
	if reply.ListError != "" {
		list = "failed"
		fmt.Fprintf(r.log, "%s: List: %s\n", r.name, reply.ListError)
	}
	line := []string{
		title, strconv.Itoa(r.keys), idle, showMiB(data), showMiB(memory), showMiB(disk),
		showMiB(reply.HeapBytes), list, show(reply.PairMicros),
	}
	r.lines = append(r.lines, line)
	fmt.Fprintln(r.log, r.name, line[1:])
	return nil
}

func (r *releasedRun) summary() releasedSummary {
	byHead := func(line int) map[string]string {
		cells := make(map[string]string)
		for i, head := range releasedHeads {
			cells[head] = r.lines[line][i]
		}
		return cells
	}
	last := len(r.lines) - 1
	return releasedSummary{r.name, r.keys, byHead(0), byHead(last - 1), byHead(last)}
}

func showMiB(bytes float64) string { return show(math.Round(100*bytes/(1<<20)) / 100) }
