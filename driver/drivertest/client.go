package drivertest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// client is one backend of a case. Its methods add a timeout, and default to a long
// TTL and limit 1.
type client struct {
	env      *env
	inner    driver.Backend // as the harness opened it
	backend  driver.Backend // recorded and guarded
	recorder *recorder
	killed   bool
}

func (cl *client) acquire(req driver.Request) (driver.Lease, error) {
	if req.TTL == 0 {
		req.TTL = cl.env.long
	}
	if req.Limit == 0 {
		req.Limit = 1
	}
	ctx, cancel := context.WithTimeout(context.Background(), cl.env.patience)
	defer cancel()
	return cl.backend.Acquire(ctx, req)
}

// maxSends is how often insist sends a request.
const maxSends = 4

// insist repeats a request that the backend gave up on after a timeout of its own,
// as the contract allows and as package dlm does. It does not repeat a request that
// was answered, failed quickly or hung, or any request in virtual time. It reports
// whether an earlier attempt may have taken effect.
func (cl *client) insist(call func() error) (doubtful bool, err error) {
	const shortestTimeout = 100 * time.Millisecond
	for sends := 1; ; sends++ {
		start := time.Now()
		err = call()
		took := time.Since(start)
		if err == nil || cl.env.h.virtual || took < shortestTimeout || took >= cl.env.patience || sends == maxSends {
			return doubtful, err
		}
		for _, answer := range []error{driver.ErrHeld, driver.ErrLost, driver.ErrInvalid, driver.ErrClosed, driver.ErrDeadlock} {
			if errors.Is(err, answer) {
				return doubtful, err
			}
		}
		cl.env.t.Logf("repeating a request that failed after %v: %v", took, err)
		doubtful = doubtful || storeerr.InDoubt(err)
	}
}

// acquireSurely is acquire, repeated after a timeout of the backend's own.
func (cl *client) acquireSurely(req driver.Request) (lease driver.Lease, err error) {
	_, err = cl.insist(func() error {
		lease, err = cl.acquire(req)
		return err
	})
	return lease, err
}

// grant is acquire that must succeed.
func (cl *client) grant(req driver.Request) driver.Lease {
	lease, err := cl.acquireSurely(req)
	if err != nil {
		cl.env.fatalf("%q was not granted to %q: %w", req.Key, req.Owner, err)
	}
	return lease
}

// refuse is acquire that must be refused.
func (cl *client) refuse(req driver.Request) *driver.HeldError {
	lease, err := cl.acquireSurely(req)
	held, ok := errors.AsType[*driver.HeldError](err)
	switch {
	case err == nil:
		cl.env.fatalf("%q was granted to %q (token %d), but should have been refused", req.Key, req.Owner, lease.Token)
	case !ok:
		cl.env.fatalf("Acquire of %q by %q: %w, want a HeldError", req.Key, req.Owner, err)
	case !errors.Is(err, driver.ErrHeld):
		cl.env.fatalf("the refusal of %q to %q does not match ErrHeld: %w", req.Key, req.Owner, err)
	}
	return held
}

// enqueue is refuse that leaves a ticket.
func (cl *client) enqueue(req driver.Request) *driver.HeldError {
	req.Enqueue = true
	return cl.refuse(req)
}

// wait polls with a request until it is granted.
func (cl *client) wait(req driver.Request) driver.Lease {
	return cl.waitUntil(time.Now().Add(cl.env.patience), req)
}

// waitUntil is wait for a key that is due at the given time: a request that is sent
// from then on must be granted.
func (cl *client) waitUntil(due time.Time, req driver.Request) driver.Lease {
	req.Enqueue = true
	for pause := time.Millisecond; ; {
		sent := time.Now()
		lease, err := cl.acquireSurely(req)
		if err == nil {
			return lease
		}
		if !errors.Is(err, driver.ErrHeld) {
			cl.env.fatalf("Acquire of %q by the waiter %q: %w", req.Key, req.Owner, err)
		}
		if !sent.Before(due) || cl.env.ctx.Err() != nil {
			cl.env.fatalf("%q is still refused to the waiter %q when it should have been granted: %w", req.Key, req.Owner, err)
		}
		time.Sleep(min(pause, time.Until(due)))
		pause = cl.nextPause(pause, err)
	}
}

// nextPause returns the pause before a waiter's next poll. It grows with each poll
// and with the queue position, but keeps the ticket alive.
func (cl *client) nextPause(pause time.Duration, refusal error) time.Duration {
	place := 1
	if held, ok := errors.AsType[*driver.HeldError](refusal); ok {
		place = max(place, held.Position)
	}
	pause = min(pause+pause/2, time.Duration(place)*40*time.Millisecond)
	if w := cl.env.props.LivenessWindow; w > 0 {
		pause = min(pause, w/8)
	}
	return pause
}

// extend renews one grant.
func (cl *client) extend(lease driver.Lease, ttl time.Duration) (driver.Lease, error) {
	lease.TTL = ttl
	batch := []driver.Renewal{{Lease: lease}}
	cl.extendAll(batch)
	return batch[0].Lease, batch[0].Err
}

func (cl *client) extendAll(batch []driver.Renewal) {
	ctx, cancel := context.WithTimeout(context.Background(), cl.env.patience)
	defer cancel()
	cl.backend.Extend(ctx, batch)
}

func (cl *client) mustExtend(lease driver.Lease, ttl time.Duration) driver.Lease {
	var renewed driver.Lease
	_, err := cl.insist(func() (err error) {
		renewed, err = cl.extend(lease, ttl)
		return err
	})
	if err != nil {
		cl.env.fatalf("%q was not renewed for %q: %w", lease.Key, lease.Owner, err)
	}
	return renewed
}

// downgrade turns an exclusive grant into a shared one. The backend must be able to.
func (cl *client) downgrade(lease driver.Lease) error {
	d, ok := driver.As[driver.Downgrader](cl.backend)
	if !ok {
		cl.env.fatalf("Properties.Downgrade is set, but the backend does not implement Downgrader")
	}
	ctx, cancel := context.WithTimeout(context.Background(), cl.env.patience)
	defer cancel()
	return d.Downgrade(ctx, lease)
}

func (cl *client) mustDowngrade(lease driver.Lease) {
	if _, err := cl.insist(func() error { return cl.downgrade(lease) }); err != nil {
		cl.env.fatalf("%q was not downgraded for %q: %w", lease.Key, lease.Owner, err)
	}
}

// resize calls Resize, which the backend must support.
func (cl *client) resize(req driver.Request, from int) (lease driver.Lease, err error) {
	r, ok := driver.As[driver.Resizer](cl.backend)
	if !ok {
		cl.env.fatalf("Properties.Resize is set, but the backend does not implement Resizer")
	}
	req.Enqueue = true
	if req.TTL == 0 {
		req.TTL = cl.env.long
	}
	_, err = cl.insist(func() error {
		ctx, cancel := context.WithTimeout(context.Background(), cl.env.patience)
		defer cancel()
		lease, err = r.Resize(ctx, req, from)
		return err
	})
	return lease, err
}

// acquireAll takes several keys, with long TTLs. The backend must be able to.
func (cl *client) acquireAll(reqs ...driver.Request) ([]driver.Lease, error) {
	m, ok := driver.As[driver.MultiAcquirer](cl.backend)
	if !ok {
		cl.env.fatalf("Properties.MultiAcquire is set, but the backend does not implement MultiAcquirer")
	}
	for i := range reqs {
		reqs[i].Limit = 1
		if reqs[i].TTL == 0 {
			reqs[i].TTL = cl.env.long
		}
	}
	var leases []driver.Lease
	_, err := cl.insist(func() (err error) {
		ctx, cancel := context.WithTimeout(context.Background(), cl.env.patience)
		defer cancel()
		leases, err = m.AcquireAll(ctx, reqs)
		return err
	})
	return leases, err
}

// grantAll is acquireAll that must succeed.
func (cl *client) grantAll(reqs ...driver.Request) []driver.Lease {
	leases, err := cl.acquireAll(reqs...)
	if err != nil {
		cl.env.fatalf("%d keys were not granted: %w", len(reqs), err)
	}
	return leases
}

// refuseAll is acquireAll that must be refused because of this key.
func (cl *client) refuseAll(key string, reqs ...driver.Request) *driver.HeldError {
	_, err := cl.acquireAll(reqs...)
	held, ok := errors.AsType[*driver.HeldError](err)
	switch {
	case err == nil:
		cl.env.fatalf("%d keys were granted, but %q should have been refused", len(reqs), key)
	case !ok || !errors.Is(err, driver.ErrHeld):
		cl.env.fatalf("AcquireAll with the held key %q: %w, want a HeldError", key, err)
	case held.Key != key:
		cl.env.fatalf("the refusal names the key %q, want %q", held.Key, key)
	}
	return held
}

func (cl *client) release(lease driver.Lease) error {
	ctx, cancel := context.WithTimeout(context.Background(), cl.env.patience)
	defer cancel()
	return cl.backend.Release(ctx, lease)
}

func (cl *client) mustRelease(lease driver.Lease) {
	doubtful, err := cl.insist(func() error { return cl.release(lease) })
	if doubtful && errors.Is(err, driver.ErrLost) {
		return // the earlier attempt released it
	}
	if err != nil {
		cl.env.fatalf("%q was not released by %q: %w", lease.Key, lease.Owner, err)
	}
}

// withdraw gives up whatever the owner has on the key.
func (cl *client) withdraw(key, owner string) {
	if _, err := cl.insist(func() error { return cl.release(driver.Lease{Key: key, Owner: owner}) }); err != nil {
		cl.env.fatalf("%q could not withdraw from %q: %w", owner, key, err)
	}
}

// die ends the client as the death of its process would.
func (cl *client) die() {
	e := cl.env
	if e.h.Kill == nil {
		if e.props.SessionLeases || e.props.LivenessWindow == 0 {
			e.fatalf("Harness.Kill is required for a backend with sessions")
		}
		return
	}
	cl.recorder.sessionEnds()
	e.h.Kill(e.t, cl.inner)
	cl.killed = true
}

// wantLost checks that an error reports a loss, with one of the reasons.
func (e *env) wantLost(err error, what string, reasons ...driver.LostReason) {
	lost, ok := errors.AsType[*driver.LostError](err)
	switch {
	case err == nil:
		e.fatalf("%s succeeded, want a LostError", what)
	case !ok || !errors.Is(err, driver.ErrLost):
		e.fatalf("%s: %w, want a LostError that matches ErrLost", what, err)
	}
	if len(reasons) > 0 && !slices.Contains(reasons, lost.Reason) {
		e.fatalf("%s: reason is %q, want %q", what, lost.Reason, reasons)
	}
}

// inspect reads one key. It returns false if the backend cannot.
func (cl *client) inspect(key string) (driver.KeyInfo, bool) {
	in, ok := driver.As[driver.Inspector](cl.backend)
	if !ok {
		return driver.KeyInfo{}, false
	}
	ctx, cancel := context.WithTimeout(context.Background(), cl.env.patience)
	defer cancel()
	info, err := in.Inspect(ctx, key)
	if err != nil {
		cl.env.fatalf("inspect %q: %w", key, err)
	}
	return info, true
}

// errStuck reports a call that did not return after its context ended.
var errStuck = errors.New("drivertest: the call did not return though its context had ended")

// guard wraps b so that a call that outlives its context is abandoned and returns
// errStuck.
func (e *env) guard(b driver.Backend) driver.Backend {
	in, _ := driver.As[driver.Inspector](b)
	n, _ := driver.As[driver.Notifier](b)
	f, _ := driver.As[driver.Forcer](b)
	d, _ := driver.As[driver.Downgrader](b)
	m, _ := driver.As[driver.MultiAcquirer](b)
	r, _ := driver.As[driver.Resizer](b)
	return Intercept(b, Hooks{
		Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			return watch(ctx, e, "Acquire", func() (driver.Lease, error) { return b.Acquire(ctx, req) })
		},
		Extend: func(ctx context.Context, batch []driver.Renewal) {
			answers, err := watch(ctx, e, "Extend", func() ([]driver.Renewal, error) {
				sent := slices.Clone(batch)
				b.Extend(ctx, sent)
				return sent, nil
			})
			copy(batch, answers)
			for i := range batch {
				if err != nil {
					batch[i].Err = err
				}
			}
		},
		Release: func(ctx context.Context, lease driver.Lease) error {
			_, err := watch(ctx, e, "Release", func() (struct{}, error) { return struct{}{}, b.Release(ctx, lease) })
			return err
		},
		Listen: func(ctx context.Context, manager string, handle func(driver.Event)) error {
			_, err := watch(ctx, e, "Listen", func() (struct{}, error) { return struct{}{}, n.Listen(ctx, manager, handle) })
			return err
		},
		Inspect: func(ctx context.Context, key string) (driver.KeyInfo, error) {
			return watch(ctx, e, "Inspect", func() (driver.KeyInfo, error) { return in.Inspect(ctx, key) })
		},
		List: func(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error) {
			return watch(ctx, e, "List", func() ([]driver.KeyInfo, error) { return in.List(ctx, prefix, after, limit) })
		},
		Downgrade: func(ctx context.Context, lease driver.Lease) error {
			_, err := watch(ctx, e, "Downgrade", func() (struct{}, error) { return struct{}{}, d.Downgrade(ctx, lease) })
			return err
		},
		AcquireAll: func(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error) {
			sent := slices.Clone(reqs)
			return watch(ctx, e, "AcquireAll", func() ([]driver.Lease, error) { return m.AcquireAll(ctx, sent) })
		},
		Resize: func(ctx context.Context, req driver.Request, from int) (driver.Lease, error) {
			return watch(ctx, e, "Resize", func() (driver.Lease, error) { return r.Resize(ctx, req, from) })
		},
		ForceRelease: func(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error) {
			return watch(ctx, e, "ForceRelease", func() ([]driver.HolderInfo, error) { return f.ForceRelease(ctx, key, token) })
		},
	})
}

// watch runs call in a goroutine, and gives up on it some time after the
// context has ended.
func watch[T any](ctx context.Context, e *env, what string, call func() (T, error)) (T, error) {
	type answer struct {
		result T
		err    error
	}
	done := make(chan answer, 1)
	go func() {
		start := time.Now()
		result, err := call()
		if what != "Listen" && !e.frozen.Load() && time.Since(start) > 0 {
			e.hasLatency.Store(true)
		}
		done <- answer{result, err}
	}()
	select {
	case a := <-done:
		return a.result, a.err
	case <-ctx.Done():
	}
	if a, ok := awaitFor(done, min(e.limit(0), cancelTimeout)); ok {
		return a.result, a.err
	}
	err := fmt.Errorf("%s: %w", what, errStuck)
	e.history.mu.Lock()
	defer e.history.mu.Unlock()
	e.history.errorf("%w", err)
	var none T
	return none, err
}
