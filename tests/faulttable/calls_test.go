package faulttable

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm"
)

// call names a column of the table.
type call string

const (
	setUp    call = "SetUp"
	tryLock  call = "TryLock"
	acquire  call = "Acquire"
	extend   call = "Extend"
	release  call = "Release"
	get      call = "Get"
	list     call = "List"
	closing  call = "Close"
	heldLock call = "HeldLock"
	waiter   call = "Waiter"
	election call = "Election"
	contend  call = "Contend"
)

// column is a call, and the function that runs its cells.
type column struct {
	call call
	run  func(*cell)
}

var cells = []column{
	{setUp, func(c *cell) { c.acquisition(true, (*dlm.Manager).TryLock) }},
	{tryLock, func(c *cell) { c.acquisition(c.state.firstContact, (*dlm.Manager).TryLock) }},
	{acquire, func(c *cell) { c.acquisition(c.state.firstContact, (*dlm.Manager).AcquireLock) }},
	{extend, (*cell).extend},
	{release, (*cell).releaseInState},
	{get, func(c *cell) { c.read(getHolders) }},
	{list, func(c *cell) { c.read(listHolders) }},
	{closing, (*cell).close},
	{heldLock, (*cell).heldLock},
	{waiter, (*cell).waiter},
	{election, (*cell).election},
}

// onManager makes a call in the state and after it, on the same manager.
func (c *cell) onManager(openInState bool, call func(context.Context, *dlm.Manager) error) {
	lazy := &lazyManager{c: c, cfg: fewRetries}
	if !openInState {
		lazy.m = c.connect(fewRetries)
	}
	once := func(ctx context.Context) error {
		m, err := lazy.get(ctx)
		if err != nil {
			return err
		}
		return call(ctx, m)
	}
	c.awaitBegin()
	if c.state == sessionChanged && lazy.m == nil {
		// Opening changes the pool's sessions, which is the application's time and not the call's.
		lazy.m = openManager(c.t, c.open, fewRetries)
	}
	c.attempt(once)
	c.awaitEnd()
	if !c.state.final {
		until(c.t, "the same manager after the state", once)
	}
}

func (c *cell) acquisition(openInState bool, take func(*dlm.Manager, context.Context, string, time.Duration) (*dlm.Lock, error)) {
	var held []*dlm.Lock
	c.onManager(openInState, func(ctx context.Context, m *dlm.Manager) error {
		l, err := take(m, ctx, c.newKey(), c.ttl())
		if err == nil {
			held = append(held, l)
		}
		return err
	})
	for _, l := range held {
		c.release(l)
	}
}

func getHolders(ctx context.Context, m *dlm.Manager, key string) ([]dlm.HolderInfo, error) {
	info, err := m.GetLock(ctx, key)
	if err != nil {
		return nil, err
	}
	return info.Holders, nil
}

func listHolders(ctx context.Context, m *dlm.Manager, key string) ([]dlm.HolderInfo, error) {
	infos, err := m.ListLocks(ctx, key, "", 0)
	if err != nil || len(infos) == 0 {
		return nil, err
	}
	return infos[0].Holders, nil
}

// read asserts that a read fails, or shows the witness's lock.
func (c *cell) read(holdersOf func(context.Context, *dlm.Manager, string) ([]dlm.HolderInfo, error)) {
	l := c.lock(c.witnessManager, longTTL)
	c.onManager(c.state.firstContact, func(ctx context.Context, m *dlm.Manager) error {
		holders, err := holdersOf(ctx, m, l.Key)
		if err == nil && l.Err() == nil && (len(holders) != 1 || holders[0].Token != l.Token) {
			c.t.Errorf("the holders are %+v, want the one with token %d", holders, l.Token)
		}
		return err
	})
	c.release(l)
}

func (c *cell) extend() {
	m := c.connect(fewRetries)
	l := c.lock(m, c.ttl())
	c.awaitBegin()
	c.attempt(func(ctx context.Context) error { return l.Extend(ctx, c.ttl()) })
	c.awaitEnd()
	c.keepsOrLoses(l, func(ctx context.Context) error { return l.Extend(ctx, c.ttl()) })
	c.worksAgain(m)
}

// keepsOrLoses asserts that renewed succeeds after the state, or that the lock is
// lost if the fault says so. It then releases the lock.
func (c *cell) keepsOrLoses(l *dlm.Lock, renewed func(context.Context) error) {
	c.t.Helper()
	if c.losesLocks != "" || c.state.final {
		receive(c.t, "the loss is signalled", l.Done())
	} else {
		until(c.t, "renewing after the state", func(ctx context.Context) error {
			if err := l.Err(); err != nil {
				c.t.Fatalf("the lock did not survive: %v", err)
			}
			return renewed(ctx)
		})
	}
	c.release(l)
}

// releaseInState does not repeat a failed release: the manager must do that.
func (c *cell) releaseInState() {
	m := c.connect(fewRetries)
	locks := []*dlm.Lock{c.lock(m, c.ttl())}
	if c.attemptsTwice() {
		locks = append(locks, c.lock(m, c.ttl()))
	}
	c.awaitBegin()
	c.attempt(func(ctx context.Context) error {
		defer func() { locks = locks[1:] }()
		return locks[0].Release(ctx)
	})
	c.awaitEnd()
	c.worksAgain(m)
}

// close leaves locks that it cannot release to their TTL.
func (c *cell) close() {
	managers := []*dlm.Manager{openManager(c.t, c.open, fewRetries)}
	if c.attemptsTwice() {
		managers = append(managers, openManager(c.t, c.open, fewRetries))
	}
	for _, m := range managers {
		c.lock(m, shortTTL)
	}
	c.awaitBegin()
	c.attempt(func(ctx context.Context) error {
		defer func() { managers = managers[1:] }()
		return managers[0].Close(ctx)
	})
	c.awaitEnd()
}

func (c *cell) heldLock() {
	cfg, failures := c.observed()
	if c.ttl() == longTTL {
		cfg.RenewInterval = 500 * time.Millisecond // so that a renewal meets the state
	}
	m := c.connect(cfg)
	l := c.lock(m, c.ttl())
	c.awaitBegin()
	failures.await()
	c.awaitEnd()
	// One renewal can stem from a request that was answered before the state began.
	deadline, renewals := l.Deadline(), 0
	c.keepsOrLoses(l, func(context.Context) error {
		if next := l.Deadline(); next.Sub(deadline) > 100*time.Millisecond {
			deadline = next
			renewals++
		}
		if renewals < 2 {
			return errors.New("the deadline does not move")
		}
		return nil
	})
	c.worksAgain(m)
}

// contend asserts that a manager and the witness exclude each other in the state.
func (c *cell) contend() {
	m, theirs := c.connect(fewRetries), c.lock(c.witnessManager, longTTL)
	c.awaitBegin()
	second, err := m.TryLock(c.ctx, theirs.Key, c.ttl())
	switch {
	case err == nil:
		c.t.Errorf("%s has the holders %d and %d", theirs.Key, theirs.Token, second.Token)
		c.release(second)
	case !errors.Is(err, dlm.ErrHeld):
		c.namesCause(err)
	}
	ours, err := m.TryLock(c.ctx, c.newKey(), c.ttl())
	c.awaitEnd()
	if err == nil {
		c.excludes(ours, c.witnessManager)
		c.release(ours)
	} else {
		c.namesCause(err)
	}
	c.release(theirs)
	next := c.take(m, theirs.Key, c.ttl())
	c.notBefore(theirs, next.Token)
	c.release(next)
}

// notBefore asserts that a successor does not hold a key beside the witness.
func (c *cell) notBefore(witness *dlm.Lock, token int64) {
	if witness.Err() == nil && c.losesLocks == "" || token <= witness.Token {
		c.t.Errorf("token %d was granted beside or below the witness's %d", token, witness.Token)
	}
}

func (c *cell) waiter() {
	cfg, failures := c.observed()
	m, first := c.connect(cfg), c.lock(c.witnessManager, longTTL)
	ctx, cancel := context.WithCancel(c.ctx)
	var l *dlm.Lock
	var err error
	returned := make(chan struct{})
	defer func() {
		cancel()
		<-returned
	}()
	go func() {
		defer close(returned)
		if l, err = m.AcquireLock(ctx, first.Key, c.ttl()); err == nil {
			c.notBefore(first, l.Token)
		}
	}()
	receive(c.t, "the wait begins", failures.queued)
	c.awaitBegin()
	if c.state.final {
		if receive(c.t, "the wait ends", returned); err == nil || !c.match.MatchString(err.Error()) {
			c.t.Errorf("the wait ended with %v, want the cause %q", err, c.match)
		}
		c.awaitEnd()
		c.release(first)
		return
	}
	failures.await()
	c.awaitEnd()
	c.release(first)
	if receive(c.t, "the waiter gets the lock", returned); err != nil {
		c.t.Fatalf("the wait ended: %v", err)
	}
	c.release(l)
}

// election has one node that stands by before the state, and one that starts in it.
// Each must lead once, and then stops.
func (c *cell) election() {
	cfg, failures := c.observed()
	cfg.MaxRetries = 1 // the election itself must retry
	m, first := c.connect(cfg), c.lock(c.witnessManager, longTTL)
	ctx, cancel := context.WithCancel(c.ctx)
	results, nodes := make(chan error, 2), 0
	defer func() {
		cancel()
		for range nodes {
			<-results
		}
	}()
	errLed := errors.New("the node has led")
	campaign := func(m *dlm.Manager) {
		e, err := dlm.NewLeaderElection(m, first.Key, "node", &dlm.ElectionConfig{TTL: c.ttl(), MaxRetryInterval: time.Second})
		if err != nil {
			c.t.Fatal(err)
		}
		nodes++
		go func() {
			ctx, stop := context.WithCancelCause(ctx)
			defer stop(nil)
			err := e.Run(ctx, &dlm.ElectionCallbacks{OnElected: func(_ context.Context, term int64) {
				c.notBefore(first, term)
				stop(errLed)
			}})
			results <- errors.Join(err, context.Cause(ctx))
		}()
	}
	late := openManager(c.t, c.open, fewRetries)
	campaign(m)
	receive(c.t, "the wait begins", failures.queued)
	c.awaitBegin()
	campaign(late)
	failures.await()
	c.awaitEnd()
	c.release(first)
	for nodes > 0 {
		err := receive(c.t, "each node leads", results)
		nodes--
		if c.state.final && (err == nil || !c.match.MatchString(err.Error())) || !c.state.final && !errors.Is(err, errLed) {
			c.t.Errorf("the election ended with %v", err)
		}
	}
}
