package faulttable

import (
	"cmp"
	"context"
	"log"
	"maps"
	"path"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/redis/go-redis/v9/logging"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver/drivertest"
)

func TestMain(m *testing.M) {
	logging.Disable()        // go-redis logs every failed dial
	log.SetOutput(&warnings) // package slog writes through it
	drivertest.Main(m)
}

func TestEveryStoreHasEveryState(t *testing.T) {
	for store, rows := range stores {
		if slowStores[store] == nil {
			t.Errorf("%s has no slow rows", store)
		}
		for _, s := range states {
			if !slices.ContainsFunc(rows, func(r row) bool { return r.state == s }) {
				t.Errorf("%s has no row for %s", store, s.name)
			}
		}
		for _, r := range rows {
			if (r.start == nil) == (r.notApplicable == "") {
				t.Errorf("%s, %s: a row needs either a start function or a reason", store, r.state.name)
			}
		}
	}
}

var cellsRun, cellsNotApplicable atomic.Int64

// table is the running TestFaultTable. It stops the servers that rows share.
var table *testing.T

func TestFaultTable(t *testing.T) {
	table = t
	t.Cleanup(func() { t.Logf("%d cells ran, and %d do not apply", cellsRun.Swap(0), cellsNotApplicable.Swap(0)) })
	t.Run("slow", runSlowRows)
	t.Run("modes", runModeRows)
	t.Run("connections", runShortages)
	for _, store := range slices.Sorted(maps.Keys(stores)) {
		for _, r := range stores[store] {
			name := r.state.name
			if r.variant != "" {
				name += "-" + r.variant
			}
			t.Run(path.Join(store, name), func(t *testing.T) {
				if r.start == nil {
					cellsNotApplicable.Add(int64(len(r.state.columns())))
					t.Logf("does not apply: %s", r.notApplicable)
					return
				}
				t.Parallel()
				runRow(t, r)
			})
		}
	}
}

// starting limits how many rows start their servers, or are in a costly state, at once.
// That takes most of the table's CPU time, and would starve the rows that are running.
var starting = make(chan struct{}, 2)

// scenario is a running row.
type scenario struct {
	*fault
	state *state
	match *regexp.Regexp // the compiled cause
	// witnessManager is the manager that fault.witness opened.
	witnessManager *dlm.Manager
	began, ended   barrier
}

// barrier lets the row change the state once all cells are ready for that.
type barrier struct {
	ready sync.WaitGroup
	open  chan struct{}
}

// change runs f when all cells are waiting, and lets them go on.
func (b *barrier) change(f func()) {
	b.ready.Wait()
	if f != nil {
		f()
	}
	close(b.open)
}

func runRow(t *testing.T, r row) {
	starting <- struct{}{}
	started := sync.OnceFunc(func() { <-starting })
	defer started()

	s := &scenario{fault: r.start(t), state: r.state}
	s.began.open, s.ended.open = make(chan struct{}), make(chan struct{})
	cause := cmp.Or(s.cause, s.state.cause)
	if cause == "" && s.state != restored || (s.end == nil) != (s.state.lasts || s.state.final) {
		t.Fatal("the fault needs a cause, and an end exactly if its state passes")
	}
	s.match = regexp.MustCompile("(?is)" + cause)
	s.witnessManager = openManager(t, s.witness, nil)

	ctx, abort := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer abort() // begin or end can fail the test
	for _, c := range s.state.columns() {
		s.startCell(ctx, t, &running, c.call, c.run)
	}
	s.began.change(func() {
		if !s.state.costly {
			started()
		}
		s.begin()
	})
	s.ended.change(s.end)
	started()
	running.Wait()

	if s.leftovers != nil && !t.Failed() {
		closeManager(t, s.witnessManager)
		untilEmpty(t, s.leftovers)
	}
}

func (s *scenario) startCell(ctx context.Context, t *testing.T, running *sync.WaitGroup, name call, run func(*cell)) {
	s.began.ready.Add(1)
	s.ended.ready.Add(1)
	c := &cell{
		scenario: s, ctx: ctx, call: name, outcome: cmp.Or(s.outcomes[name], s.state.outcome),
		readyToBegin: sync.OnceFunc(s.began.ready.Done), readyToEnd: sync.OnceFunc(s.ended.ready.Done),
	}
	running.Go(func() {
		// A cell that has failed or is filtered out must not block the others.
		leave := func() {
			c.readyToBegin()
			c.readyToEnd()
		}
		defer leave()
		t.Run(string(name), func(t *testing.T) {
			defer leave()
			if reason := s.notApplicable[name]; reason != "" {
				cellsNotApplicable.Add(1)
				t.Logf("does not apply: %s", reason)
				return
			}
			cellsRun.Add(1)
			c.t = t
			run(c)
			c.nothingLeft()
		})
	})
}
