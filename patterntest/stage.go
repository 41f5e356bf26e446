package patterntest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/testskip"
)

const (
	// ttl is for locks that do not expire during a case.
	ttl = time.Minute
	// patience is the timeout that ends a hung case.
	patience = time.Minute
	// lapse is the TTL that cases wait to expire. On stores with a longer minimum,
	// package drivertest checks expiry instead.
	lapse = 2 * time.Second
	// pollJitter is the most that a waiter adds to a pause before it polls.
	pollJitter = 5 * time.Millisecond
)

// testCase is one property of a pattern.
type testCase struct {
	name string
	run  func(s *stage)
}

// runCases runs each case as a parallel subtest on a store of its own.
func runCases(t *testing.T, cfg *Config, cases []testCase) {
	t.Helper()
	for _, c := range cases {
		if !cfg.includes(c.name) {
			continue
		}
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			onStage(t, cfg, c.run)
		})
	}
}

// onStage runs a case on a new store, in virtual time if cfg says so.
func onStage(t *testing.T, cfg *Config, run func(*stage)) {
	t.Helper()
	if cfg.virtual {
		synctest.Test(t, func(t *testing.T) { run(newStage(t, cfg)) })
	} else {
		run(newStage(t, cfg))
	}
}

// runIfSupported runs the cases unless the probe reports that the store lacks the
// pattern. The probe is a subtest, so that its store is closed before they start.
func runIfSupported(t *testing.T, cfg *Config, cases []testCase, probe func(*stage, *client) bool) {
	t.Helper()
	supported := true // -run may leave the probe out
	t.Run("Support", func(t *testing.T) {
		onStage(t, cfg, func(s *stage) { supported = probe(s, s.open(nil)) })
	})
	if supported {
		runCases(t, cfg, cases)
	}
}

// stage is the environment of one case.
type stage struct {
	*testing.T
	ctx        context.Context // ends with the case, or when patience does
	newManager func(cfg *dlm.LockConfig) dlm.OptionsManager
	workers    sync.WaitGroup
	virtual    bool
	// poll is the longest pause between a waiter's requests, or 0 if waiters are notified.
	poll time.Duration
	// unsure reports that a withdrawal timed out and continues in the background.
	unsure bool
}

func newStage(t *testing.T, cfg *Config) *stage {
	t.Helper()
	s := &stage{T: t, virtual: cfg.virtual}
	s.newManager = cfg.Open(t) // may wait for other cases, so the timeout starts after it
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	s.ctx = ctx
	t.Cleanup(func() {
		cancel()
		s.workers.Wait()
	})
	return s
}

// client is one process of a case.
type client struct {
	dlm.OptionsManager
	waits  chan struct{} // one for each caller that got its place in a queue
	failed chan struct{} // one for each acquisition that failed
	got    atomic.Int64  // how many locks were acquired
}

// Observe implements [dlm.Observer].
func (c *client) Observe(e dlm.Event) {
	var to chan struct{}
	switch e.Kind {
	case dlm.EventWaiting:
		to = c.waits
	case dlm.EventAcquireFailed:
		to = c.failed
	case dlm.EventAcquired:
		c.got.Add(1)
	}
	select {
	case to <- struct{}{}:
	default:
	}
}

// open returns another client of the store.
func (s *stage) open(cfg *dlm.LockConfig) *client {
	s.Helper()
	c := &client{waits: make(chan struct{}, 1000), failed: make(chan struct{}, 1000)}
	var conf dlm.LockConfig
	if cfg != nil {
		conf = *cfg
	}
	conf.Observer = c
	c.OptionsManager = s.newManager(&conf)
	if props := c.Properties(); props.PollInterval != 0 {
		s.poll = cmp.Or(props.LivenessWindow/4, 5*time.Second) + pollJitter
	}
	return c
}

// force ends a grant of somebody's, if the manager can do that.
func (c *client) force(ctx context.Context, key string, token int64) error {
	f, ok := c.OptionsManager.(interface {
		ForceRelease(ctx context.Context, key string, token int64) ([]dlm.HolderInfo, error)
	})
	if !ok {
		return errors.ErrUnsupported
	}
	_, err := f.ForceRelease(ctx, key, token)
	return err
}

// acquire is one way of taking a lock.
type acquire func(ctx context.Context, ttl time.Duration) (*dlm.Lock, error)

// take takes a lock and fails the case if that is not possible.
func (s *stage) take(a acquire) *dlm.Lock {
	s.Helper()
	l, err := a(s.ctx, ttl)
	if err != nil {
		s.Fatal(err)
	}
	return l
}

// release releases something that is held.
func (s *stage) release(held ...interface{ Release(context.Context) error }) {
	s.Helper()
	for _, h := range held {
		if err := h.Release(s.ctx); err != nil {
			s.Fatal(err)
		}
	}
}

// refused checks that something cannot be taken now.
func (s *stage) refused(what string, try acquire) {
	s.Helper()
	l, err := try(s.ctx, ttl)
	if err == nil {
		s.Fatalf("%s: got the lock %v, want a conflict", what, l)
	}
	if _, ok := errors.AsType[*dlm.LockConflictError](err); !ok || !errors.Is(err, dlm.ErrHeld) {
		s.Fatalf("%s: %v, want a conflict", what, err)
	}
}

// pending is an acquisition under way.
type pending[T any] struct {
	cancel context.CancelFunc
	done   chan struct{} // closed when it is over
	lock   T
	err    error
}

// begin starts an acquisition.
func begin[T any](s *stage, f func(ctx context.Context) (T, error)) *pending[T] {
	ctx, cancel := context.WithCancel(s.ctx)
	p := &pending[T]{cancel: cancel, done: make(chan struct{})}
	s.workers.Go(func() {
		defer close(p.done)
		p.lock, p.err = f(ctx)
	})
	return p
}

// queue starts an acquisition of the client, which has to wait, and returns when
// it has its place in the queue.
func queue[T any](s *stage, c *client, f func(ctx context.Context) (T, error)) *pending[T] {
	s.Helper()
	p := begin(s, f)
	select {
	case <-c.waits:
	case <-p.done:
		s.Fatalf("the call returned %v, %v; want it to wait", p.lock, p.err)
	case <-s.ctx.Done():
		s.Fatal("timed out waiting for the caller to join the queue")
	}
	return p
}

// wait queues for a lock.
func (s *stage) wait(c *client, a acquire) *pending[*dlm.Lock] {
	s.Helper()
	return queue(s, c, func(ctx context.Context) (*dlm.Lock, error) { return a(ctx, ttl) })
}

// await returns what an acquisition got.
func await[T any](s *stage, what string, p *pending[T]) T {
	s.Helper()
	s.over(what, p.done)
	if p.err != nil {
		s.Fatalf("%s: %v", what, p.err)
	}
	return p.lock
}

// giveUp cancels an acquisition and returns its error.
func giveUp[T any](s *stage, p *pending[T]) error {
	s.Helper()
	p.cancel()
	s.over("a cancelled acquisition", p.done)
	if !errors.Is(p.err, context.Canceled) {
		s.Fatalf("the cancelled call returned %v, %v; want context.Canceled", p.lock, p.err)
	}
	s.note(p.err)
	return p.err
}

// note records whether a failed acquisition left its withdrawal to the background.
func (s *stage) note(err error) {
	s.unsure = s.unsure || !s.virtual && errors.Is(err, dlm.ErrIndeterminate)
}

// over checks that a channel is closed without delay.
func (s *stage) over(what string, done <-chan struct{}) {
	s.Helper()
	next(s, what, done)
}

// next receives from a channel that must become ready without delay.
func next[T any](s *stage, what string, from <-chan T) T {
	s.Helper()
	return nextWithin(s, 0, what, from)
}

// nextWithin receives from a channel that must become ready within d, plus one poll
// if waiters poll. In real time, only the timeout of the whole case applies.
func nextWithin[T any](s *stage, d time.Duration, what string, from <-chan T) (v T) {
	s.Helper()
	start := time.Now()
	select {
	case v = <-from:
	case <-s.ctx.Done():
		s.Fatalf("timed out waiting for %s", what)
	}
	if took := time.Since(start); s.virtual && took > d+s.poll {
		s.Errorf("waited %v for %s, want at most %v", took, what, d+s.poll)
	}
	return v
}

// wantTakeover checks, in virtual time, that a waiter got the lock of a dead holder
// as soon as its lease expired.
func (s *stage) wantTakeover(abandoned *dlm.Lock) {
	s.Helper()
	if held := time.Since(abandoned.AcquiredAt); s.virtual && (held < abandoned.TTL || held > abandoned.TTL+pollJitter) {
		s.Errorf("a dead holder's lock with a TTL of %v was taken over after %v", abandoned.TTL, held)
	}
}

// still checks that an acquisition is waiting.
func still[T any](s *stage, what string, p *pending[T]) {
	s.Helper()
	if s.virtual {
		synctest.Wait()
	}
	select {
	case <-p.done:
		s.Fatalf("%s: the call returned %v, %v; want it to keep waiting", what, p.lock, p.err)
	default:
	}
}

// free checks that nobody holds the keys or waits for them.
func (s *stage) free(c *client, keys ...string) {
	s.Helper()
	try := c.TryLock
	ctx, cancel := context.WithTimeout(s.ctx, ttl/4) // shorter than any leftover lease
	defer cancel()
	if s.unsure {
		try = c.AcquireLock
	}
	for _, key := range keys {
		l, err := try(ctx, key, ttl)
		if err != nil {
			s.Fatalf("key %q is not free: %v", key, err)
		}
		s.release(l)
	}
}

// lapses reports whether the store grants a TTL as short as lapse.
func (s *stage) lapses(c *client) bool {
	s.Helper()
	floor := c.Properties().MinTTL
	if floor > lapse {
		testskip.NotChecked(s, fmt.Sprintf("the store's minimum TTL of %v is too long to wait for", floor))
	}
	return floor <= lapse
}
