package faulttable

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
)

const (
	// slowTTL is the default TTL of the command.
	slowTTL = 30 * time.Second
	// renewalDue is shortly before the first renewal of a lock with slowTTL.
	renewalDue = 8 * time.Second
	// slowPatience ends a slow row that hangs.
	slowPatience = 100 * time.Second
)

// runSlowRows runs all rows at once, whatever -parallel says, because they only wait.
func runSlowRows(t *testing.T) {
	var running sync.WaitGroup
	defer running.Wait()
	for name, start := range slowStores {
		running.Go(func() { t.Run(name, func(t *testing.T) { runSlowStore(t, start) }) })
	}
}

func runSlowStore(t *testing.T, start slowStore) {
	newRoute := whileStarting(func() routeFunc { return start(t) })
	var running sync.WaitGroup
	defer running.Wait()
	for _, state := range slowStates {
		running.Go(func() {
			t.Run(state.name, func(t *testing.T) {
				r := whileStarting(func() *route { return newRoute(t) })
				if reason := r.notApplicable[state]; reason != "" {
					cellsNotApplicable.Add(int64(len(slowCells)))
					t.Logf("does not apply: %s", reason)
					return
				}
				runSlowRow(t, state, r)
			})
		})
	}
}

func whileStarting[T any](start func() T) T {
	starting <- struct{}{}
	defer func() { <-starting }()
	return start()
}

// slowRow is one store in one slow state.
type slowRow struct {
	*route
	state   *slowState
	witness *dlm.Manager
	// connected opens when every cell has its manager, and began when the state has begun.
	connected, began barrier
}

func runSlowRow(t *testing.T, state *slowState, r *route) {
	row := &slowRow{route: r, state: state, witness: openManager(t, r.direct, nil)}
	row.connected.open, row.began.open = make(chan struct{}), make(chan struct{})
	begin := whileStarting(func() func() { return state.prepare(t, r) })

	var running sync.WaitGroup
	for _, c := range slowCells {
		row.startCell(t, &running, c.call, c.run)
	}
	row.connected.change(nil)
	row.began.change(begin)
	running.Wait()
	r.restore() // so that the managers close quickly
}

// slowCell is one call in a slow row.
type slowCell struct {
	*slowRow
	t *testing.T
	// rowT outlasts the state.
	rowT   *testing.T
	ctx    context.Context
	giveUp *time.Timer // ends ctx

	readyToLock, readyToBegin func()
}

func (r *slowRow) startCell(rowT *testing.T, running *sync.WaitGroup, name call, run func(*slowCell)) {
	r.connected.ready.Add(1)
	r.began.ready.Add(1)
	c := &slowCell{slowRow: r, rowT: rowT, readyToLock: sync.OnceFunc(r.connected.ready.Done), readyToBegin: sync.OnceFunc(r.began.ready.Done)}
	// A cell that has failed or is filtered out must not block the others.
	leave := func() {
		c.readyToLock()
		c.readyToBegin()
	}
	running.Go(func() {
		defer leave()
		rowT.Run(string(name), func(t *testing.T) {
			defer leave()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			c.t, c.ctx, c.giveUp = t, ctx, time.AfterFunc(slowPatience, cancel)
			defer c.giveUp.Stop()
			cellsRun.Add(1)
			run(c)
		})
	})
}

var slowCells = []struct {
	call call
	run  func(*slowCell)
}{
	{heldLock, (*slowCell).heldLock},
	{waiter, (*slowCell).waiter},
	{tryLock, (*slowCell).tryLock},
	{setUp, (*slowCell).setUp},
}

// key is unique, because the rows of a store share its server.
func (c *slowCell) key() string { return c.t.Name() }

func (c *slowCell) must(what string, err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatalf("%s: %v", what, err)
	}
}

// manager opens a manager with the default timeouts.
func (c *slowCell) manager(observer dlm.Observer) *dlm.Manager {
	c.t.Helper()
	m, err := c.open(c.ctx, &dlm.LockConfig{Observer: observer})
	c.must("opening a manager", err)
	c.rowT.Cleanup(func() { closeManager(c.rowT, m) })
	return m
}

// connect returns a manager that has taken and released a lock, when all cells have one.
func (c *slowCell) connect(observer dlm.Observer) *dlm.Manager {
	c.t.Helper()
	m := whileStarting(func() *dlm.Manager {
		m := c.manager(observer)
		c.takesFreeKey(m, c.key()+".first")
		return m
	})
	c.readyToLock()
	<-c.connected.open
	return m
}

func (c *slowCell) takesFreeKey(m *dlm.Manager, key string) {
	c.t.Helper()
	l, err := m.TryLock(c.ctx, key, slowTTL)
	c.must("taking a free key", err)
	c.must("releasing it", l.Release(c.ctx))
}

// awaitBegin returns when the state has begun.
func (c *slowCell) awaitBegin() {
	c.readyToLock()
	c.readyToBegin()
	<-c.began.open
	c.giveUp.Reset(slowPatience)
}

// heldLock holds a lock for longer than its TTL. The state begins just before the first renewal.
func (c *slowCell) heldLock() {
	l, err := c.connect(nil).TryLock(c.ctx, c.key(), slowTTL)
	c.must("taking the lock", err)
	outlived := time.After(slowTTL + time.Second)
	time.Sleep(renewalDue)
	c.awaitBegin()
	select {
	case <-l.Done():
		c.t.Fatalf("the lock was lost: %v", l.Err())
	case <-outlived:
	}
	c.must("releasing the lock", l.Release(c.ctx))
}

// waiter waits before the state, and for a lock that is released in it.
func (c *slowCell) waiter() {
	queued := make(queueObserver, 1)
	m := c.connect(queued)
	first, err := c.witness.TryLock(c.ctx, c.key(), longTTL)
	c.must("taking the witness's lock", err)
	var l *dlm.Lock
	result := make(chan error, 1)
	go func() {
		var err error
		l, err = m.AcquireLock(c.ctx, first.Key, slowTTL)
		result <- err
	}()
	receive(c.t, "the wait begins", queued)
	c.awaitBegin()
	time.Sleep(slowTTL / 6) // so that the waiter's own requests meet the state
	c.must("releasing the witness's lock", first.Release(c.ctx))
	c.must("waiting", <-result)
	if l.Token <= first.Token {
		c.t.Errorf("token %d follows the witness's %d", l.Token, first.Token)
	}
	c.must("releasing the lock", l.Release(c.ctx))
}

// queueObserver receives when a wait begins.
type queueObserver chan struct{}

func (o queueObserver) Observe(e dlm.Event) {
	if e.Kind == dlm.EventWaiting {
		signal(o)
	}
}

func (c *slowCell) tryLock() {
	m := c.connect(nil)
	c.awaitBegin()
	if !c.state.refuses {
		c.takesFreeKey(m, c.key())
	}
}

// setUp makes its first contact with the store in the state.
func (c *slowCell) setUp() {
	c.awaitBegin()
	if !c.state.refuses {
		c.takesFreeKey(c.manager(nil), c.key())
	}
}
