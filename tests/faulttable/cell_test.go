package faulttable

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
)

const (
	// longTTL exceeds patience, so that an expiry cannot hide a leftover.
	longTTL = time.Minute
	// shortTTL is for locks that must expire, or be renewed in time.
	shortTTL = 10 * time.Second
	// patience bounds the waits that only a bug makes long.
	patience = 45 * time.Second
	// shortContext is the timeout of a call that must return with its context.
	shortContext = 200 * time.Millisecond
	// hangingContext is the timeout of a call that hangs, and must say why.
	hangingContext = 4 * time.Second
)

// cell is one call in one row.
type cell struct {
	*scenario
	t       *testing.T
	ctx     context.Context // ends if the row fails
	call    call
	outcome outcome
	keys    atomic.Int64

	readyToBegin, readyToEnd func()
}

// awaitBegin returns when the state has begun.
func (c *cell) awaitBegin() {
	c.readyToBegin()
	c.pass(&c.began)
}

// awaitEnd returns when the state has ended. It does not end if it lasts or is final.
func (c *cell) awaitEnd() {
	c.readyToEnd()
	c.pass(&c.ended)
}

func (c *cell) pass(b *barrier) {
	select {
	case <-b.open:
	case <-c.ctx.Done():
		c.t.Fatal("the row has failed")
	}
}

func (c *cell) prefix() string { return string(c.call) + "." }

// newKey returns a key that no other call uses.
func (c *cell) newKey() string { return c.prefix() + strconv.FormatInt(c.keys.Add(1), 10) }

func (c *cell) ttl() time.Duration { return cmp.Or(c.state.ttl, longTTL) }

// until polls until f succeeds. A store needs a moment to recover, and tells nobody when it has.
func until(t *testing.T, what string, f func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	var last error
	for pause := 10 * time.Millisecond; ; pause = min(2*pause, 500*time.Millisecond) {
		err := f(ctx)
		if err == nil {
			return
		}
		if ctx.Err() != nil {
			t.Fatalf("%s: %v", what, cmp.Or(last, err))
		}
		last = err
		time.Sleep(pause)
	}
}

func untilEmpty(t *testing.T, leftovers func() []string) {
	t.Helper()
	until(t, "left behind", func(context.Context) error {
		if left := leftovers(); len(left) > 0 {
			return fmt.Errorf("%q", left)
		}
		return nil
	})
}

// receive waits for a value.
func receive[T any](t *testing.T, what string, from <-chan T) T {
	t.Helper()
	select {
	case value := <-from:
		return value
	case <-time.After(patience):
		t.Fatalf("never happened: %s", what)
		panic("unreachable")
	}
}

func openManager(t *testing.T, open opener, cfg *dlm.LockConfig) *dlm.Manager {
	t.Helper()
	m, err := open(t.Context(), cfg)
	if err != nil {
		t.Fatalf("opening a manager: %v", err)
	}
	t.Cleanup(func() { closeManager(t, m) })
	return m
}

func closeManager(t *testing.T, m *dlm.Manager) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if err := m.Close(ctx); err != nil && !errors.Is(err, dlm.ErrClosed) {
		t.Logf("Close: %v", err) // the state may still last
	}
}

// fewRetries makes a call that keeps failing return before its context ends.
var fewRetries = &dlm.LockConfig{MaxRetries: 1}

// connect returns a manager that has taken and released a lock.
func (c *cell) connect(cfg *dlm.LockConfig) *dlm.Manager {
	c.t.Helper()
	m := openManager(c.t, c.open, cfg)
	c.release(c.lock(m, c.ttl()))
	return m
}

// lazyManager is a manager that may be opened in the state, where opening can fail.
type lazyManager struct {
	c   *cell
	cfg *dlm.LockConfig
	m   *dlm.Manager
}

func (l *lazyManager) get(ctx context.Context) (*dlm.Manager, error) {
	if l.m == nil {
		m, err := l.c.open(ctx, l.cfg)
		if err != nil {
			return nil, err
		}
		l.m = m
		l.c.t.Cleanup(func() { closeManager(l.c.t, m) })
	}
	return l.m, nil
}

// lock takes a new key outside the state.
func (c *cell) lock(m *dlm.Manager, ttl time.Duration) (l *dlm.Lock) {
	c.t.Helper()
	until(c.t, "taking a lock", func(ctx context.Context) (err error) {
		l, err = m.AcquireLock(ctx, c.newKey(), ttl)
		return err
	})
	return l
}

// release releases a lock outside the state.
func (c *cell) release(l *dlm.Lock) {
	c.t.Helper()
	until(c.t, "releasing "+l.Key, func(ctx context.Context) error {
		err := l.Release(ctx)
		if errors.Is(err, dlm.ErrLost) {
			c.mayLose(err)
			return nil
		}
		return err
	})
}

func (c *cell) mayLose(err error) {
	c.t.Helper()
	if c.losesLocks == "" && !c.state.final && c.state != restored {
		c.t.Errorf("a lock was lost: %v", err)
	}
}

// worksAgain asserts that the manager takes and releases locks after the state.
func (c *cell) worksAgain(m *dlm.Manager) {
	c.t.Helper()
	if !c.state.final {
		c.release(c.lock(m, c.ttl()))
	}
}

// nothingLeft asserts that none of the cell's keys is held or awaited. The cell's
// managers are still open, because closing them would end their sessions.
func (c *cell) nothingLeft() {
	c.t.Helper()
	until(c.t, "left behind", func(ctx context.Context) error {
		left, err := c.witnessManager.ListLocks(ctx, c.prefix(), "", 0)
		if err == nil && len(left) > 0 {
			return fmt.Errorf("%+v", left)
		}
		return err
	})
}

// attemptsTwice is false where the timeout of the first attempt is the cause to name.
func (c *cell) attemptsTwice() bool { return !c.state.hangs || c.namesHang }

// attempt makes a call in the state. The first attempt has a short context and must
// return with it. The second has the time to find the cause.
func (c *cell) attempt(call func(context.Context) error) {
	c.t.Helper()
	err := c.withShortContext(call)
	if c.attemptsTwice() {
		if err == nil && c.outcome == fails {
			c.t.Error("the call with a short context succeeded")
		}
		timeout := patience
		if c.state.hangs {
			timeout = hangingContext
		}
		ctx, cancel := context.WithTimeout(c.ctx, timeout)
		defer cancel()
		if err = call(ctx); ctx.Err() != nil && !c.state.hangs {
			c.t.Errorf("the call did not end by itself: %v", err)
		}
	}
	switch {
	case err == nil && c.outcome == fails:
		c.t.Error("the call succeeded")
	case err != nil && c.outcome == succeeds:
		c.t.Errorf("the call failed: %v", err)
	case err != nil:
		c.namesCause(err)
	}
}

// withShortContext asserts that a call returns with its context. Lateness is counted
// in turns of a sleeping goroutine, which a busy machine slows down as it does the call.
func (c *cell) withShortContext(call func(context.Context) error) error {
	c.t.Helper()
	const turn = 10 * time.Millisecond
	turns := 50
	if c.call == setUp || c.call == tryLock || c.call == acquire {
		turns += 50 // a failed acquisition waits 500ms for its withdrawal
	}
	ctx, cancel := context.WithTimeout(c.ctx, shortContext)
	defer cancel()
	returned, late := make(chan struct{}), make(chan bool, 1)
	go func() {
		<-ctx.Done()
		for range turns {
			select {
			case <-returned:
				late <- false
				return
			case <-time.After(turn):
			}
		}
		late <- true
	}()
	start := time.Now()
	err := call(ctx)
	close(returned)
	cancel()
	if <-late {
		c.t.Errorf("the call ignored its %v context, and returned after %v: %v", shortContext, time.Since(start), err)
	}
	return err
}

// namesCause asserts that err blames the fault.
func (c *cell) namesCause(err error) {
	c.t.Helper()
	switch {
	case errors.Is(err, dlm.ErrLost):
		c.mayLose(err)
	case errors.Is(err, dlm.ErrHeld), errors.Is(err, errors.ErrUnsupported):
		c.t.Errorf("the failure was taken for a response of the store: %v", err)
	case errors.Is(err, dlm.ErrInvalid) && !errors.As(err, new(*dlm.RefusedError)) && !c.state.final,
		errors.Is(err, dlm.ErrClosed) && !c.state.final:
		c.t.Errorf("a passing failure is reported as final: %v", err)
	case c.state.final && errors.Is(err, context.DeadlineExceeded):
		c.t.Errorf("the call waited for a timeout: %v", err)
	case !c.match.MatchString(err.Error()):
		c.t.Errorf("the error does not name the cause %q: %v", c.match, err)
	}
}

// failures observes the failed requests of work in the background.
type failures struct {
	c      *cell
	named  chan struct{} // receives when a failure names the cause
	queued chan struct{} // receives when a wait begins
	last   atomic.Pointer[dlm.Event]
}

// observed returns a configuration that retries without limit, and its observer.
func (c *cell) observed() (*dlm.LockConfig, *failures) {
	f := &failures{c: c, named: make(chan struct{}, 1), queued: make(chan struct{}, 1)}
	return &dlm.LockConfig{MaxRetries: -1, Observer: f}, f
}

func (f *failures) Observe(e dlm.Event) {
	if e.Kind == dlm.EventWaiting {
		signal(f.queued)
	}
	if e.Err != nil {
		f.last.Store(&e)
		if f.c.match.MatchString(e.Err.Error()) {
			signal(f.named)
		}
	}
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// await keeps the state up until the work has met it.
func (f *failures) await() {
	c := f.c
	c.t.Helper()
	limit := patience
	if c.outcome != fails {
		limit = 2 * time.Second // a waiter at the head of the queue polls every second
	}
	select {
	case <-f.named:
		if c.outcome == succeeds {
			c.t.Errorf("a request failed: %v", f.last.Load().Err)
		}
	case <-time.After(limit):
		if c.outcome == fails {
			c.t.Errorf("no reported failure names the cause %q; the last is %+v", c.match, f.last.Load())
		}
	}
}
