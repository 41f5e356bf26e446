package rig

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// Timeout bounds waits that only a bug makes long.
const Timeout = time.Minute

// Fixture adds lock operations and assertions to a test. Each fails the test on
// error. A store's own fixture embeds it.
type Fixture struct{ *testing.T }

// Ctx returns a context that ends after [Timeout], or with the test.
func (f Fixture) Ctx() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	f.Cleanup(cancel)
	return ctx
}

// Must fails the test if err is not nil.
func (f Fixture) Must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// Until polls until cond is true.
func (f Fixture) Until(what string, cond func() bool) {
	f.Helper()
	servers.Until(f, what, cond)
}

// Manage returns a manager that is closed when the test ends.
func (f Fixture) Manage(b driver.Backend, cfg *dlm.LockConfig) *dlm.Manager {
	f.Helper()
	m, err := dlm.NewManager(b, cfg)
	f.Must(err)
	f.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		_ = m.Close(ctx) // the injected fault may still be active
	})
	return m
}

// Acquire waits for a lock.
func (f Fixture) Acquire(m dlm.LockManager, key string, ttl time.Duration) *dlm.Lock {
	f.Helper()
	l, err := m.AcquireLock(f.Ctx(), key, ttl)
	if err != nil {
		f.Fatalf("acquiring %q: %v", key, err)
	}
	return l
}

// AcquireAsync waits for a lock in the background, at most until the test ends.
// The channel is closed without a value if the acquisition fails.
func (f Fixture) AcquireAsync(m dlm.LockManager, key string, ttl time.Duration) <-chan *dlm.Lock {
	got, done := make(chan *dlm.Lock, 1), make(chan struct{})
	f.Cleanup(func() { <-done })
	go func() {
		defer close(done)
		defer close(got)
		if l, err := m.AcquireLock(f.Context(), key, ttl); err == nil {
			got <- l
		} else if f.Context().Err() == nil {
			f.Errorf("waiting for %q: %v", key, err)
		}
	}()
	return got
}

// Enqueue is AcquireAsync, but returns only once the store's ticket count has risen.
func (f Fixture) Enqueue(m dlm.LockManager, key string, ttl time.Duration, tickets func() int) <-chan *dlm.Lock {
	f.Helper()
	before := tickets()
	got := f.AcquireAsync(m, key, ttl)
	f.Until("the waiter is queued", func() bool { return tickets() > before })
	return got
}

// Await returns the lock of a background acquisition.
func (f Fixture) Await(got <-chan *dlm.Lock, what string) *dlm.Lock {
	f.Helper()
	var l *dlm.Lock
	select {
	case l = <-got:
	case <-time.After(Timeout):
	}
	if l == nil {
		f.Fatalf("not granted: %s", what)
	}
	return l
}

// Release releases a lock.
func (f Fixture) Release(l *dlm.Lock) {
	f.Helper()
	if err := l.Release(f.Ctx()); err != nil {
		f.Fatalf("releasing %q: %v", l.Key, err)
	}
}

// Held asserts that the locks are still held.
func (f Fixture) Held(locks ...*dlm.Lock) {
	f.Helper()
	for _, l := range locks {
		if err := l.Err(); err != nil {
			f.Fatalf("lock %q is no longer held: %v", l.Key, err)
		}
	}
}

// StaysHeld asserts for the duration d that l is held and that other cannot take it.
func (f Fixture) StaysHeld(other dlm.LockManager, d time.Duration, l *dlm.Lock) {
	f.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		f.Held(l)
		if _, err := other.TryLock(f.Ctx(), l.Key, l.TTL); !errors.Is(err, dlm.ErrHeld) {
			f.Fatalf("TryLock(%q) = %v, want ErrHeld", l.Key, err)
		}
	}
}

// Lost waits until l is lost, and asserts one of the reasons if any are given.
func (f Fixture) Lost(l *dlm.Lock, reasons ...dlm.LostReason) {
	f.Helper()
	select {
	case <-l.Done():
	case <-time.After(Timeout):
		f.Fatalf("lock %q was not lost", l.Key)
	}
	if lost, ok := errors.AsType[*dlm.LostError](l.Err()); !ok || len(reasons) > 0 && !slices.Contains(reasons, lost.Reason) {
		f.Fatalf("lock %q ended with %v, want a loss with a reason in %q", l.Key, l.Err(), reasons)
	}
}

// Succeeded asserts that next, which has just been granted, has a larger token than first
// and began after its end.
func (f Fixture) Succeeded(first, next *dlm.Lock) {
	f.Helper()
	if first.Err() == nil {
		f.Errorf("two holders of %q: the first has %v left", first.Key, time.Until(first.Deadline()))
	}
	if next.Token <= first.Token {
		f.Errorf("token %d of %q follows %d", next.Token, next.Key, first.Token)
	}
}

// EndsBy waits until l is lost, and asserts that its deadline is not after latest.
func (f Fixture) EndsBy(l *dlm.Lock, latest time.Time, reasons ...dlm.LostReason) {
	f.Helper()
	f.Lost(l, reasons...)
	if late := l.Deadline().Sub(latest); late > 0 {
		f.Errorf("the deadline of %q is %v too late", l.Key, late)
	}
}

// LastedItsTTL asserts that l, which was requested and granted at these times and never
// extended, has ended at its TTL minus the drift margin.
func (f Fixture) LastedItsTTL(l *dlm.Lock, requested, granted time.Time) {
	f.Helper()
	f.Lost(l, dlm.ReasonExpired)
	start := l.Deadline().Add(-(l.TTL - l.TTL/100 - time.Millisecond))
	if start.Before(requested) || start.After(granted) {
		f.Errorf("the lease counts from %v after the request, which took %v", start.Sub(requested), granted.Sub(requested))
	}
}

// Granted asserts that a backend grants a request.
func (f Fixture) Granted(b driver.Backend, req driver.Request) driver.Lease {
	f.Helper()
	lease, err := b.Acquire(f.Ctx(), req)
	f.Must(err)
	return lease
}

// Refused asserts that a backend refuses a request because the key is held.
func (f Fixture) Refused(b driver.Backend, req driver.Request) *driver.HeldError {
	f.Helper()
	_, err := b.Acquire(f.Ctx(), req)
	held, ok := errors.AsType[*driver.HeldError](err)
	if !ok {
		f.Fatalf("Acquire(%q) = %v, want a HeldError", req.Key, err)
	}
	return held
}

// Finding runs a store check, and returns the most severe finding with this name.
func (f Fixture) Finding(c driver.Checker, check string) driver.Finding {
	f.Helper()
	all, err := c.Check(f.Ctx())
	f.Must(err)
	named := slices.DeleteFunc(slices.Clone(all), func(x driver.Finding) bool { return x.Check != check })
	if len(named) == 0 {
		f.Fatalf("no finding %q in %+v", check, all)
	}
	return slices.MaxFunc(named, func(a, b driver.Finding) int { return int(a.Severity) - int(b.Severity) })
}
