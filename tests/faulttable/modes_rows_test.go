package faulttable

import (
	"context"
	"fmt"
	"maps"
	"path"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/go-dlm/dlm"
)

// modeRowsPerCore is how many rows run at once for each core. They mostly wait.
const modeRowsPerCore = 8

// modeRowWeights has the stores and states whose rows need the CPU time of several others.
var modeRowWeights = map[string]int64{
	"kubernetes": 8, "zookeeper": 2, "failover": 3, floodOfReads.name: 3, floodOfAcquisitions.name: 2,
	"clock-forward": 2, "clock-back": 2, "clock-corrected": 2,
}

func runModeRows(t *testing.T) {
	room := semaphore.NewWeighted(int64(modeRowsPerCore * runtime.GOMAXPROCS(0)))
	var running sync.WaitGroup
	defer running.Wait()
	for _, state := range modeStates() {
		for _, store := range slices.Sorted(maps.Keys(slowStores)) {
			weight := max(modeRowWeights[store], modeRowWeights[state.name], 1)
			if err := room.Acquire(t.Context(), weight); err != nil {
				t.Fatal(err)
			}
			running.Go(func() {
				defer room.Release(weight)
				t.Run(path.Join(store, state.name), func(t *testing.T) {
					runModeRow(t, whileStarting(func() *modeFault { return state.start(t, store) }))
				})
			})
		}
	}
}

// modeRow is one store in one state, with a cell for each mode.
type modeRow struct {
	*modeFault
	// The cells wait at these with their managers open, with their locks held, with those held
	// for a TTL in the state, and with the locks handed over.
	connected, holding, outlived, finished barrier
	began                                  time.Time
}

func (r *modeRow) barriers() []*barrier {
	return []*barrier{&r.connected, &r.holding, &r.outlived, &r.finished}
}

func runModeRow(t *testing.T, f *modeFault) {
	if f.notApplicable != "" {
		cellsNotApplicable.Add(int64(len(modes)))
		t.Logf("does not apply: %s", f.notApplicable)
		return
	}
	explainStarvation(t)
	r := &modeRow{modeFault: f}
	for _, b := range r.barriers() {
		b.open = make(chan struct{})
		b.ready.Add(len(modes))
	}
	ctx, abort := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer abort() // begin can fail the test
	for _, m := range modes {
		c := &modeCell{modeRow: r, ledger: newLedger(m), ctx: ctx, ahead: r.barriers()}
		running.Go(func() {
			defer c.stepAside() // if the cell is filtered out
			t.Run(m.name, c.run)
		})
	}
	r.connected.change(f.beforeLocks)
	r.holding.change(func() {
		r.began = time.Now()
		f.begin()
	})
	r.outlived.change(pick(f.refuses, f.end, nil))
	r.finished.change(f.end)
	running.Wait()
}

// explainStarvation makes a row that fails report how late this process's timers were.
func explainStarvation(t *testing.T) {
	const tick = 100 * time.Millisecond
	result := make(chan time.Duration)
	go func() {
		var worst time.Duration
		for t.Context().Err() == nil {
			start := time.Now()
			time.Sleep(tick)
			worst = max(worst, time.Since(start)-tick)
		}
		result <- worst
	}()
	t.Cleanup(func() {
		if worst := <-result; t.Failed() {
			t.Logf("timers were up to %v late; seconds mean that the machine is too busy for this table", worst)
		}
	})
}

// modeCell is one mode in one row.
type modeCell struct {
	*modeRow
	*ledger
	t       *testing.T
	ctx     context.Context // ends if the row fails
	ahead   []*barrier
	parties int
}

// awaitRow returns when the row has opened its next barrier.
func (c *modeCell) awaitRow() {
	next := c.ahead[0]
	c.ahead = c.ahead[1:]
	next.ready.Done()
	select {
	case <-next.open:
	case <-c.ctx.Done():
		c.t.Fatal("the row has failed")
	}
}

// stepAside lets the row go on without this cell.
func (c *modeCell) stepAside() {
	for _, b := range c.ahead {
		b.ready.Done()
	}
	c.ahead = nil
}

func (c *modeCell) run(t *testing.T) {
	defer c.stepAside()
	c.t = t
	holders := c.connect(1, false)
	if c.mode.supported != nil && !c.mode.supported(holders[0].manager) {
		cellsNotApplicable.Add(1)
		t.Log("does not apply: the store lacks this mode")
		return
	}
	cellsRun.Add(1)
	holders = append(holders, c.connect(c.mode.holders-1, false)...)
	rivals := c.connect(c.mode.rivals, true)
	c.awaitRow()

	due := time.After(renewalDue)
	c.start(holders)
	settled := c.await("each holder has its locks", holders, holds(c.mode.locksEach))
	if !settled {
		c.failures.report(t, "failed calls", time.Now(), false)
		return
	}
	c.start(rivals)
	// If the holders took long, the state would begin before a rival has read the store's clock.
	for _, p := range rivals {
		if _, err := p.manager.GetLock(p.ctx, "unused"); err != nil {
			t.Fatal(err)
		}
	}
	<-due
	c.awaitRow()

	time.Sleep(time.Until(c.began.Add(slowTTL + time.Second)))
	c.awaitRow()

	c.handOver(holders, rivals)
	c.report()
	c.awaitRow()
}

// connect returns parties whose managers have default settings, and have used the store.
func (c *modeCell) connect(count int, rival bool) []*party {
	return whileStarting(func() (parties []*party) {
		for range count {
			c.parties++
			ctx, leave := context.WithCancel(c.t.Context())
			p := &party{name: fmt.Sprint(pick(rival, "rival", "holder"), c.parties), rival: rival, ledger: c.ledger, ctx: ctx, leave: leave}
			p.manager = openManager(c.t, c.open, &dlm.LockConfig{Observer: p})
			c.t.Cleanup(p.calls.Wait)
			l, err := p.manager.TryLock(p.ctx, path.Join("first", c.mode.name, p.name), slowTTL)
			if err == nil {
				err = l.Release(p.ctx)
			}
			if err != nil {
				c.t.Fatalf("using a free key: %v", err)
			}
			parties = append(parties, p)
		}
		return parties
	})
}

func (c *modeCell) start(parties []*party) {
	for _, p := range parties {
		c.mode.start(p)
	}
}

func holds(locks int) func(*party) bool {
	return func(p *party) bool { return p.holding.Load() == int64(locks) }
}

// await reports whether all parties come to meet a condition, and fails the test otherwise.
func (c *modeCell) await(what string, parties []*party, met func(*party) bool) bool {
	c.t.Helper()
	giveUp := time.Now().Add(slowPatience)
	for slices.ContainsFunc(parties, func(p *party) bool { return !met(p) }) {
		if time.Now().After(giveUp) {
			c.t.Errorf("never happened: %s: %v", what, parties)
			return false
		}
		time.Sleep(100 * time.Millisecond)
	}
	return true
}

// handOver makes the holders leave, and waits for their successors.
func (c *modeCell) handOver(holders, rivals []*party) {
	leaving := pick(len(rivals) > 0, holders, holders[:len(holders)-1])
	for _, p := range leaving {
		p.leave()
	}
	c.await("each rival gets a lock", rivals, func(p *party) bool { return p.served.Load() })
	c.await("the last holder gets all locks", holders[len(leaving):], holds(len(holders)*c.mode.locksEach))
	for _, p := range leaving {
		p.calls.Wait() // a release can still find that the store has dropped the lock
	}
}

func (c *modeCell) report() {
	c.violations.report(c.t, "violations", c.began, false)
	c.losses.report(c.t, "reports of a loss", c.began, c.outage > c.mode.survives)
	c.failures.report(c.t, "failed calls", c.began, c.refuses)
}
