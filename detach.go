package dlm

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// Detach renews a lock once more and stops managing it. The store keeps it for
// its TTL, even after this process exits; use the handle to extend or release
// it. The Lock itself ends as if it had been released. After an error the lock
// is still managed.
//
// A re-entered lock, or one with a MaxHold, cannot be detached.
func (m *Manager) Detach(ctx context.Context, lock *Lock) (Handle, error) {
	ttl, err := m.checkDetach(lock)
	if err != nil {
		return Handle{}, m.wrap("release", keyOf(lock), err)
	}
	if err := m.detachFor(ctx, lock, ttl, false); err != nil {
		return Handle{}, err
	}
	return lock.Handle(), nil
}

// ReleaseAfter ends a lock in this process and has the store keep the key held
// for d more, even after this process exits. It has the limits of
// [Manager.Detach]. A d below the lock's TTL works only if the store has a fair
// queue and nobody is waiting; otherwise the error matches [errors.ErrUnsupported].
//
// After an error, check [Lock.Err]: if the lock is still held, the caller can
// wait for d itself and then release it. Otherwise the key may be free before d.
func (m *Manager) ReleaseAfter(ctx context.Context, lock *Lock, d time.Duration) error {
	if d < MinTTL {
		return m.ReleaseLock(ctx, lock)
	}
	ttl, err := m.checkDetach(lock)
	if err != nil {
		return m.wrap("release", keyOf(lock), err)
	}
	if d >= ttl {
		return m.detachFor(ctx, lock, d, true)
	}
	return m.wrap("release", lock.Key, m.replaceLease(ctx, lock, d))
}

// checkDetach returns the current TTL of a lock that may outlive its manager.
func (m *Manager) checkDetach(l *Lock) (time.Duration, error) {
	if err := errors.Join(m.checkOwn(l), m.checkHandles()); err != nil {
		return 0, err
	}
	if err := l.Err(); err != nil {
		return 0, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(l.g.locks) > 1 || l.g.state.HoldLimited() {
		return 0, invalidf("a re-entered lock, or one with a MaxHold, cannot outlive its manager")
	}
	return l.g.state.TTL(), nil
}

// detachFor leaves the lease in the store for ttl. With planned set, it is meant to expire.
func (m *Manager) detachFor(ctx context.Context, l *Lock, ttl time.Duration, planned bool) error {
	if err := m.extendHandle(ctx, l.Handle(), ttl); err != nil {
		return err
	}
	return m.abandon(l, ttl, planned)
}

// abandon ends a lock without releasing its lease, which the store keeps for ttl.
func (m *Manager) abandon(l *Lock, ttl time.Duration, planned bool) error {
	m.mu.Lock()
	if l.err != nil {
		defer m.mu.Unlock()
		return m.wrap("release", l.Key, l.err)
	}
	if len(l.g.locks) > 1 {
		defer m.mu.Unlock()
		return m.wrap("release", l.Key, invalidf("the lock was re-entered while it was being detached"))
	}
	l.g.endLock(l)
	l.release.finish(nil)
	m.mu.Unlock()
	e := l.event(EventReleased, m.clock.now()-l.since)
	e.Kept, e.Planned = ttl, planned
	m.observe(e)
	return nil
}

// replaceLease shortens a lock to d. Stores never shorten a lease, so it queues
// a second request with that TTL and releases the lock to it. The hand-over is
// atomic: the key is never free in between.
func (m *Manager) replaceLease(ctx context.Context, l *Lock, d time.Duration) error {
	if !m.props.FairQueue || d < m.props.MinTTL {
		return unsupported("%s cannot shorten a lease to %v", m.props.Name, d)
	}
	if err := m.enter(ctx); err != nil {
		return err
	}
	defer m.calls.Done()
	if l.ownContext(ctx) {
		var cancel context.CancelFunc
		ctx, cancel = releaseContext(ctx)
		defer cancel()
	}
	next := driver.Request{Key: l.Key, Owner: newValue(labelOf(l.Value)), TTL: d, Mode: l.Mode, Limit: l.g.limit, Enqueue: true}
	if err := m.queueFirst(ctx, next); err != nil {
		return errors.Join(err, m.withdraw(ctx, &next))
	}
	if err := m.release(ctx, l); errors.Is(err, ErrLost) {
		return errors.Join(err, m.withdraw(ctx, &next))
	}
	// From here on next may hold the key, so it is never withdrawn. Repeating the
	// request confirms the hand-over.
	for failures := 1; ; failures++ {
		granted, err := m.sendAcquire(ctx, next)
		if err == nil {
			e := Handle{Key: l.Key, Value: next.Owner, Token: granted.Token, TTL: granted.TTL, Mode: l.Mode}.event(EventReleased)
			e.Since, e.Permits, e.Kept, e.Planned = e.Time, next.Limit, d, true
			m.observeLease(e)
		}
		if err == nil || permanent(err) || ctx.Err() != nil || failures > maxConfirmRetries {
			return err
		}
		sleep(ctx, m.ctx, m.policy.Backoff(failures))
	}
}

const maxConfirmRetries = 5

// queueFirst succeeds if the request is granted or is at the head of the queue.
func (m *Manager) queueFirst(ctx context.Context, req driver.Request) error {
	_, err := m.sendAcquire(ctx, req)
	held, queued := errors.AsType[*driver.HeldError](err)
	switch {
	case !queued:
		return err
	case held.Position != 1:
		return unsupported("a lease cannot be shortened while others wait for it")
	}
	return nil
}

func (m *Manager) sendAcquire(ctx context.Context, req driver.Request) (granted driver.Lease, err error) {
	err = m.callStore(ctx, "acquire", req.Key, func(ctx context.Context) (err error) {
		granted, err = m.backend.Acquire(ctx, req)
		return err
	})
	return granted, err
}
