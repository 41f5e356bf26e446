package patterntest

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/longtest"
)

var multiLockCases = []testCase{
	{"HeldAsOne", multiHeldAsOne},
	{"AllOrNothing", multiAllOrNothing},
	{"TryAllOrNothing", multiTryAllOrNothing},
	{"AnyOrder", multiAnyOrder},
	{"LossOfOne", multiLossOfOne},
	{"Reentry", multiReentry},
	{"OneByOne", multiOneByOne},
}

func multiLocks(t *testing.T, cfg *Config) { runCases(t, cfg, multiLockCases) }

// takeAll takes keys that are free.
func (s *stage) takeAll(ctx context.Context, c *client, keys ...string) *dlm.MultiLock {
	s.Helper()
	l, err := dlm.AcquireMulti(ctx, c.OptionsManager, keys, ttl)
	if err != nil {
		s.Fatal(err)
	}
	return l
}

// waitAll queues for keys of which one is held.
func (s *stage) waitAll(c *client, keys ...string) *pending[*dlm.MultiLock] {
	s.Helper()
	return queue(s, c, func(ctx context.Context) (*dlm.MultiLock, error) {
		return dlm.AcquireMulti(ctx, c.OptionsManager, keys, ttl)
	})
}

// tryKey takes one key.
func tryKey(c *client, key string) acquire {
	return func(ctx context.Context, ttl time.Duration) (*dlm.Lock, error) { return c.TryLock(ctx, key, ttl) }
}

func multiHeldAsOne(s *stage) {
	a, b := s.open(nil), s.open(nil)
	l := s.takeAll(s.ctx, a, "c", "a", "b", "a")
	if keys := l.Keys(); !slices.Equal(keys, []string{"a", "b", "c"}) {
		s.Errorf("Keys returned %q, want a, b and c", keys)
	}
	if err := l.Err(); err != nil {
		s.Error(err)
	}
	for _, key := range l.Keys() {
		if l.Token(key) == 0 {
			s.Errorf("%q has no token", key)
		}
		s.refused(key, tryKey(b, key))
	}
	if l.Token("d") != 0 {
		s.Error("Token is not 0 for a key outside the lock")
	}
	deadline := l.Deadline() // on some stores it is that of a session
	if d := time.Until(deadline); d <= 0 || d > ttl-ttl/100-time.Millisecond {
		s.Errorf("the deadline is %v away, want at most the TTL minus the drift margin", d)
	}
	if err := l.Extend(s.ctx, 2*ttl); err != nil {
		s.Error(err)
	}
	if d := l.Deadline(); d.Before(deadline) {
		s.Errorf("Extend moved the deadline from %v to %v", deadline, d)
	}
	tokens := []int64{l.Token("a"), l.Token("b"), l.Token("c")}
	ctx := l.Context(s.ctx)
	if err := l.Release(ctx); err != nil { // Release cancels this context
		s.Error(err)
	}
	s.over("Done after the release", l.Done())
	if err := l.Release(s.ctx); err != nil {
		s.Errorf("the second release: %v", err)
	}
	if err := l.Err(); !errors.Is(err, dlm.ErrReleased) || !errors.Is(context.Cause(ctx), context.Canceled) {
		s.Errorf("after the release: %v, %v", err, context.Cause(ctx))
	}
	if err := l.Extend(s.ctx, ttl); !errors.Is(err, dlm.ErrReleased) {
		s.Errorf("Extend after the release: %v", err)
	}
	next := s.takeAll(s.ctx, b, "a", "b", "c")
	for i, key := range next.Keys() {
		if next.Token(key) <= tokens[i] {
			s.Errorf("token %d of %q is not above the previous token %d", next.Token(key), key, tokens[i])
		}
	}
	s.release(next)
	s.free(a, "a", "b", "c")
}

// Keys are acquired in sorted order, and all or none.
func multiAllOrNothing(s *stage) {
	a, b := s.open(nil), s.open(nil)
	held := s.take(tryKey(a, "b"))
	p := s.waitAll(b, "c", "b", "a")
	s.refused("the first key, which is taken already", tryKey(a, "a"))
	s.free(a, "c") // the last key is not acquired yet
	if err := giveUp(s, p); !errors.Is(err, dlm.ErrHeld) {
		s.Errorf("the cancelled call returned %v, want a match for ErrHeld", err)
	}
	s.free(a, "a", "c")
	s.release(held)
	s.free(a, "b")

	// One that is not cancelled gets them all.
	held = s.take(tryKey(a, "b"))
	p = s.waitAll(b, "c", "b", "a")
	s.release(held)
	l := await(s, "all keys", p)
	for _, key := range l.Keys() {
		s.refused(key, tryKey(a, key))
	}
	s.release(l)
	s.free(a, "a", "b", "c")
}

func multiTryAllOrNothing(s *stage) {
	a, b := s.open(nil), s.open(nil)
	held := s.take(tryKey(a, "c"))
	l, err := dlm.TryMulti(s.ctx, b.OptionsManager, []string{"c", "b", "a"}, ttl)
	if conflict, ok := errors.AsType[*dlm.LockConflictError](err); !ok || conflict.Key != "c" {
		s.Fatalf("TryMulti returned %v, %v; want a conflict on key c", l, err)
	}
	s.note(err)
	s.free(a, "a", "b")
	s.release(held)
	l, err = dlm.TryMulti(s.ctx, b.OptionsManager, []string{"c", "b", "a"}, ttl)
	if err != nil {
		s.Fatal(err)
	}
	s.release(l)
	s.free(a, "a", "b", "c")
}

// Callers that list the same keys in different orders do not deadlock.
func multiAnyOrder(s *stage) {
	const workers, rounds = 3, 4
	names := []string{"a", "b", "c", "d"}
	inside := make(map[string]*atomic.Int32)
	for _, name := range names {
		inside[name] = new(atomic.Int32)
	}
	var group sync.WaitGroup
	for range 2 {
		c := s.open(nil)
		for w := range workers {
			group.Go(func() {
				for range rounds {
					keys := slices.Clone(names)
					rand.Shuffle(len(keys), func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
					keys = keys[:w+1] // one worker takes one key at a time
					l, err := dlm.AcquireMulti(s.ctx, c.OptionsManager, keys, ttl)
					if err != nil {
						s.Error(err)
						return
					}
					for _, key := range keys {
						if inside[key].Add(1) > 1 {
							s.Errorf("two callers hold %q at once", key)
						}
					}
					time.Sleep(time.Millisecond) // lets other callers contend
					for _, key := range keys {
						inside[key].Add(-1)
					}
					if err := l.Release(s.ctx); err != nil {
						s.Error(err)
						return
					}
				}
			})
		}
	}
	group.Wait()
	s.free(s.open(nil), names...)
}

func multiLossOfOne(s *stage) {
	const renewInterval = 100 * time.Millisecond
	a, b := s.open(&dlm.LockConfig{RenewInterval: renewInterval}), s.open(nil)
	l := s.takeAll(s.ctx, a, "a", "b", "c")
	ctx := l.Context(s.ctx)
	err := b.force(s.ctx, "b", l.Token("b"))
	if errors.Is(err, errors.ErrUnsupported) {
		s.release(l)
		s.Log("the store does not support ForceRelease")
		return
	}
	if err != nil {
		s.Fatal(err)
	}
	nextWithin(s, renewInterval, "Done after a loss", l.Done())
	for _, err := range []error{l.Err(), context.Cause(ctx), l.Extend(s.ctx, ttl)} {
		if lost, ok := errors.AsType[*dlm.LostError](err); !ok || lost.Key != "b" || lost.Token != l.Token("b") {
			s.Errorf("after the loss of %q: %v", "b", err)
		}
	}
	if ctx.Err() == nil {
		s.Error("the lock's context is still active after a loss")
	}
	// The others stay until the holder has stopped.
	s.refused("a key that was not lost", tryKey(b, "a"))
	taken := s.take(tryKey(b, "b"))
	for range 2 {
		if err := l.Release(s.ctx); !errors.Is(err, dlm.ErrLost) {
			s.Errorf("Release after the loss: %v", err)
		}
	}
	if err := l.Err(); !errors.Is(err, dlm.ErrLost) {
		s.Errorf("after the release: %v", err)
	}
	s.free(b, "a", "c")
	s.refused("another owner's lock after the release", tryKey(a, "b"))
	s.release(taken)
	s.free(b, "b")
}

// Keys that are held while the call waits for others are renewed, even without
// AutoRenew.
func multiKeptAlive(s *stage) {
	const lease = 3 * lapse // its renewals survive a stall of about 4s
	a, b := s.open(nil), s.open(&dlm.LockConfig{AutoRenew: dlm.Off})
	if !s.lapses(b) {
		return
	}
	held := s.take(tryKey(a, "b"))
	p := queue(s, b, func(ctx context.Context) (*dlm.MultiLock, error) {
		return dlm.AcquireMulti(ctx, b.OptionsManager, []string{"a", "b"}, lease)
	})
	// This waiter would get the first key if it expired.
	q := begin(s, func(ctx context.Context) (*dlm.Lock, error) { return a.AcquireLock(ctx, "a", ttl) })
	select {
	case <-time.After(lease + lease/6):
	case <-p.done:
	}
	still(s, "a key that is held for longer than its TTL", q)
	released := time.Now()
	s.release(held)
	l := await(s, "both keys", p)
	if left := l.Deadline().Sub(released); left < lease/2 {
		s.Errorf("a lock with a TTL of %v has only %v left", lease, left)
	}
	if err := l.Release(s.ctx); err != nil {
		s.Error(err)
	}
	s.release(await(s, "the first key", q))
	s.free(a, "a", "b")
}

func multiReentry(s *stage) {
	a, b := s.open(nil), s.open(nil)
	owner := dlm.WithOwner(s.ctx, "o")
	outer := s.takeAll(owner, a, "a", "b")
	inner := s.takeAll(owner, a, "b", "c")
	if inner.Token("b") != outer.Token("b") {
		s.Errorf("re-entry of %q returned token %d, want %d", "b", inner.Token("b"), outer.Token("b"))
	}
	s.release(outer)
	s.free(b, "a")
	s.refused("the key that is still held", tryKey(b, "b"))
	s.release(inner)
	s.free(b, "a", "b", "c")
}

// Through a wrapper, keys are acquired one by one. That excludes callers that acquire
// them in one step.
func multiOneByOne(s *stage) {
	a, b := s.open(nil), s.open(nil)
	for range 3 {
		l, err := dlm.TryMulti(s.ctx, a, []string{"b", "a", "c"}, ttl)
		if err != nil {
			s.Fatal(err)
		}
		together, err := dlm.TryMulti(s.ctx, b.OptionsManager, []string{"d", "c", "b"}, ttl)
		if !errors.Is(err, dlm.ErrHeld) {
			s.Fatalf("TryMulti of held keys returned %v, %v; want ErrHeld", together, err)
		}
		s.note(err)
		s.free(a, "d")
		p := s.waitAll(b, "d", "c", "b")
		s.release(l)
		l = await(s, "all keys", p)
		other, err := dlm.TryMulti(s.ctx, a, []string{"a", "b"}, ttl)
		if !errors.Is(err, dlm.ErrHeld) {
			s.Fatalf("TryMulti of held keys returned %v, %v; want ErrHeld", other, err)
		}
		s.note(err)
		s.free(a, "a")
		s.release(l)
	}
	s.free(a, "a", "b", "c", "d")
}

// If keys are acquired in one step, a refused attempt never blocks the free ones.
func multiNothingIsSeen(s *stage) {
	a, b := s.open(nil), s.open(nil)
	if !a.Properties().MultiAcquire {
		return
	}
	held := s.take(tryKey(a, "b"))
	try := func() {
		if l, err := dlm.TryMulti(s.ctx, b.OptionsManager, []string{"a", "b"}, ttl); !errors.Is(err, dlm.ErrHeld) {
			s.Errorf("TryMulti of a held key returned %v, %v; want ErrHeld", l, err)
		}
	}
	if try(); b.got.Load() > 0 {
		s.release(held)
		s.Log("these keys are not taken in one step")
		return
	}
	stop := make(chan struct{})
	var group sync.WaitGroup
	for range 2 {
		group.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				try()
			}
		})
	}
	for range longtest.Pick(15, 50) {
		l, err := a.TryLock(s.ctx, "a", ttl)
		if err != nil {
			s.Errorf("a refused TryMulti blocked a free key: %v", err)
			break
		}
		s.release(l)
	}
	close(stop)
	group.Wait()
	s.release(held)
	s.free(a, "a", "b")
}
