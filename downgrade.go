package dlm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
)

// DowngradeManager is an [OptionsManager] that can turn a write lock into a read
// lock. [ReadWriteLock.Downgrade] requires it. [*Manager] implements it, and a
// wrapper must implement it to support downgrades.
type DowngradeManager interface {
	OptionsManager
	// DowngradeLock turns an exclusive lock into a shared one; see
	// [Manager.DowngradeLock].
	DowngradeLock(ctx context.Context, lock *Lock) (*Lock, error)
}

// DowngradeLock ends an exclusive lock of this manager and returns a shared lock
// in its place. No other writer can enter in between. See
// [ReadWriteLock.Downgrade] for the details and errors.
func (m *Manager) DowngradeLock(ctx context.Context, lock *Lock) (*Lock, error) {
	if err := m.checkOwn(lock); err != nil {
		return nil, m.wrap("downgrade", keyOf(lock), err)
	}
	l, err := m.downgrade(ctx, lock)
	return l, m.wrap("downgrade", lock.Key, err)
}

// downgrade implements DowngradeLock.
func (m *Manager) downgrade(ctx context.Context, writer *Lock) (*Lock, error) {
	if m.downgrader == nil {
		return nil, unsupported("%s cannot downgrade a lock", m.props.Name)
	}
	if ctx != nil && ctx.Err() == nil && writer.ownContext(ctx) {
		var cancel context.CancelFunc
		ctx, cancel = releaseContext(ctx)
		defer cancel()
	}
	if err := m.enterHeld(ctx, writer); err != nil {
		return nil, err
	}
	defer m.calls.Done()
	began := m.clock.now()
	reader, err := m.replaceWriter(ctx, writer)
	if err != nil {
		return nil, err
	}
	ended := writer.event(EventReleased, reader.since-writer.since)
	if err = m.downgradeWithRetries(ctx, reader); err != nil {
		loss, err := m.abandonDowngrade(ctx, reader, err)
		ended.Err = err
		m.mu.Lock()
		ended.Nested = reader.g.state.Held()
		if reader.release.inDoubt || loss != nil && loss.Reason == ReasonClosed {
			ended.Kept = reader.g.remaining(reader.since)
		}
		m.mu.Unlock()
		if loss != nil {
			ended.Kind, ended.Reason, ended.Err = EventLost, loss.Reason, loss
			if loss.Reason == ReasonGone || loss.Reason == ReasonTaken {
				// The lease may have been gone while the caller wrote, so Release reports it.
				m.mu.Lock()
				writer.release.finish(loss)
				m.mu.Unlock()
			}
		}
		m.observe(ended)
		return nil, err
	}
	ended.Nested = true
	m.observe(ended)
	acquired := reader.event(EventAcquired, m.clock.now()-began)
	acquired.Downgraded = true
	m.observeAcquire(ctx, reader, acquired)
	return reader, nil
}

// replaceWriter ends the write lock and puts a provisional read lock in its place, so
// that write access ends before the downgrade request is sent. After an error, nothing
// has changed.
func (m *Manager) replaceWriter(ctx context.Context, writer *Lock) (*Lock, error) {
	g := writer.g
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.checkDowngrade(writer); err != nil {
		return nil, err
	}
	if err := g.awaitIdle(ctx, writer.done); err != nil {
		if writer.err != nil {
			return nil, writer.err
		}
		return nil, fmt.Errorf("%w: a renewal is in progress: %w", ErrNotApplied, err)
	}
	if err := m.checkDowngrade(writer); err != nil { // awaitIdle released the mutex
		return nil, err
	}
	writer.end(ErrReleased, false)
	writer.release.finish(nil)
	g.locks, g.mode = nil, Shared
	reader := g.newLock(m.clock.now())
	reader.provisional = true
	return reader, nil
}

// checkDowngrade returns an error if the lock cannot be downgraded. The mutex is held.
func (m *Manager) checkDowngrade(l *Lock) error {
	g := l.g
	g.expire(m.clock.now())
	switch n := len(g.locks); {
	case l.err != nil:
		return l.err
	case g.mode != Exclusive:
		return invalidf("the lock on %q is shared already", g.key)
	case g.limit != 1:
		return invalidf("the lock on %q is one of %d permits, must be a write lock", g.key, g.limit)
	case n > 1:
		return invalidf("the owner holds %q %d times, must have released all nested locks but one", g.key, n)
	}
	return nil
}

// downgradeWithRetries sends the downgrade until the store responds, the retries are
// used up or the lock is lost. The keeper can renew the lock between two requests.
func (m *Manager) downgradeWithRetries(ctx context.Context, l *Lock) error {
	g := l.g
	for failures := 1; ; failures++ {
		m.mu.Lock()
		err := g.awaitIdle(ctx, l.done)
		now := m.clock.now()
		g.expire(now)
		if l.err != nil || err != nil {
			defer m.mu.Unlock()
			return cmp.Or(l.err, err)
		}
		callCtx, cancel := context.WithTimeout(ctx, g.state.DowngradeTimeout(now))
		g.beginRequest(cancel)
		lease := g.storeLease()
		m.mu.Unlock()

		err = m.callStore(callCtx, "downgrade", l.Key, func(ctx context.Context) error {
			return m.downgrader.Downgrade(ctx, lease)
		})
		cancel()

		m.mu.Lock()
		g.endRequest()
		now = m.clock.now()
		g.expire(now)
		g.loseIfGone(err)
		if l.err != nil {
			defer m.mu.Unlock()
			return l.err
		}
		l.provisional = err != nil
		left := g.state.ValidUntil() - now
		m.keeper.schedule(g)
		m.keeper.wake()
		m.mu.Unlock()
		if err == nil || permanent(err) || m.policy.RetriesExhausted(failures) {
			return err
		}
		sleep(ctx, m.ctx, min(m.policy.Backoff(failures), left))
		if ctx.Err() != nil {
			return fmt.Errorf("%w; last failure: %w", withoutLockCause(ctx, ctxErr(ctx)), err)
		}
	}
}

// abandonDowngrade releases the lock after a failed downgrade, because the store may
// have it in either mode. It returns the loss, if there was one, and the caller's error.
func (m *Manager) abandonDowngrade(ctx context.Context, l *Lock, err error) (*LostError, error) {
	m.mu.Lock()
	if l.err != nil {
		defer m.mu.Unlock()
		loss, _ := errors.AsType[*LostError](l.err)
		return loss, l.err
	}
	last := l.g.endLock(l)
	m.mu.Unlock()
	err = fmt.Errorf("%w: %w", ErrReleased, err)
	if !last {
		return nil, err // its owner has re-entered it meanwhile
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawTimeout)
	defer cancel()
	loss, releaseErr := m.releaseGrant(ctx, l)
	switch {
	case loss != nil:
		return loss, loss
	case releaseErr != nil:
		err = fmt.Errorf("%w; %w", err, unconfirmed("release", releaseErr))
	}
	return nil, err
}
