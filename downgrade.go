package dlm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
)

// DowngradeManager is an [OptionsManager] that can turn a write lock into a read
// lock, which [ReadWriteLock.Downgrade] needs. [*Manager] implements it, and so does
// a wrapper that is to carry that step.
type DowngradeManager interface {
	OptionsManager
	// DowngradeLock turns an exclusive lock into a shared one, see
	// [Manager.DowngradeLock].
	DowngradeLock(ctx context.Context, lock *Lock) (*Lock, error)
}

// DowngradeLock turns an exclusive lock of this manager into a shared one, as
// [ReadWriteLock.Downgrade] says.
func (m *Manager) DowngradeLock(ctx context.Context, lock *Lock) (*Lock, error) {
	if err := m.checkOwn(lock); err != nil {
		return nil, m.wrap("downgrade", keyOf(lock), err)
	}
	l, err := m.downgrade(ctx, lock)
	return l, m.wrap("downgrade", lock.Key, err)
}

// downgrade implements DowngradeLock.
func (m *Manager) downgrade(ctx context.Context, old *Lock) (*Lock, error) {
	if m.downgrader == nil {
		return nil, unsupported("%s cannot downgrade a lock", m.props.Name)
	}
	if ctx != nil && ctx.Err() == nil && old.ownContext(ctx) {
		var cancel context.CancelFunc
		ctx, cancel = detach(ctx)
		defer cancel()
	}
	if ctx != nil { // enter says that it is nil
		if err := old.Err(); err != nil {
			return nil, err
		}
	}
	if err := m.enter(ctx); err != nil {
		if lost := old.Err(); lost != nil { // meanwhile
			return nil, lost
		}
		return nil, unlost(ctx, err)
	}
	defer m.calls.Done()
	began := m.clock.now()
	l, err := m.demote(ctx, old)
	if err != nil {
		return nil, err
	}
	ended := Event{
		Kind: EventReleased, Key: old.Key, Value: old.Value, Token: old.Token, Mode: old.Mode, Duration: l.since - old.since,
	}
	if err = m.askDowngrade(ctx, l); err != nil {
		loss, err := m.abandon(ctx, l, err)
		ended.Err = err
		if loss != nil {
			ended.Kind, ended.Reason, ended.Err = EventLost, loss.Reason, loss
			if loss.Reason == ReasonGone || loss.Reason == ReasonTaken {
				// It may have been so while the caller wrote, who is to hear of it on release.
				m.mu.Lock()
				old.answer = loss
				m.mu.Unlock()
			}
		}
		m.observe(ended)
		return nil, err
	}
	m.observe(ended)
	m.observeAcquire(ctx, l, Event{
		Kind: EventAcquired, Key: l.Key, Value: l.Value, Token: l.Token, Mode: l.Mode, Duration: m.clock.now() - began,
	})
	return l, nil
}

// demote ends the handle of a writer, and puts that of a reader in its place. From
// then on nobody believes that he writes, whatever becomes of the question to the
// store. If it fails, it has done nothing.
func (m *Manager) demote(ctx context.Context, old *Lock) (*Lock, error) {
	g := old.g
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.demotable(old); err != nil {
		return nil, err
	}
	if err := m.keeper.join(ctx, g); err != nil {
		if lost := old.err; lost != nil {
			return nil, lost
		}
		return nil, fmt.Errorf("%w: a renewal is in progress: %w", ErrNotApplied, err)
	}
	if err := m.demotable(old); err != nil {
		return nil, err
	}
	old.end(ErrReleased, false)
	old.answered, old.reported = true, true // a Release has nothing to do
	g.locks = nil
	g.mode, g.lease.Mode = Shared, Shared
	l := g.newLock(m.clock.now())
	l.silent = true // until the store has answered
	return l, nil
}

// demotable says why a lock cannot be downgraded, or returns nil. The mutex is held.
func (m *Manager) demotable(l *Lock) error {
	g := l.g
	m.keeper.expire(g, m.clock.now())
	switch n := len(g.locks); {
	case l.err != nil:
		return l.err
	case g.mode != Exclusive:
		return invalidf("the lock on %q is shared already", g.key)
	case g.limit != 1:
		return invalidf("the lock on %q is one of %d permits, must be a write lock", g.key, g.limit)
	case n > 1:
		return invalidf("the owner holds %q %d times, must have released all handles but one", g.key, n)
	}
	return nil
}

// askDowngrade asks the store until it answers, or until the lock is lost. Between
// two questions the keeper may renew the lock.
func (m *Manager) askDowngrade(ctx context.Context, l *Lock) error {
	g := l.g
	for failures := 1; ; failures++ {
		m.mu.Lock()
		err := m.keeper.join(ctx, g)
		m.keeper.expire(g, m.clock.now())
		if l.err != nil || err != nil {
			defer m.mu.Unlock()
			return cmp.Or(l.err, err)
		}
		// Leave time to renew and to ask again before the deadline.
		callCtx, cancel := context.WithTimeout(ctx, max((g.deadline-m.clock.now())/4, minRetry))
		g.busy, g.cancel = true, cancel
		m.keeper.schedule(g)
		lease := g.lease
		m.mu.Unlock()

		err = m.callStore(callCtx, "downgrade", l.Key, func(ctx context.Context) error {
			return m.downgrader.Downgrade(ctx, lease)
		})
		cancel()

		m.mu.Lock()
		m.keeper.rest(g)
		m.keeper.expire(g, m.clock.now())
		if loss := lossOf(err, &lease); loss != nil {
			m.keeper.lose(g, loss.Reason, loss.Cause)
		}
		if l.err != nil {
			defer m.mu.Unlock()
			return l.err
		}
		l.silent = err != nil
		left := g.deadline - m.clock.now()
		m.keeper.schedule(g)
		m.keeper.nudge()
		m.mu.Unlock()
		switch {
		case err == nil || permanent(err):
			return err
		case failures > m.cfg.MaxRetries && m.cfg.MaxRetries >= 0:
			return err
		}
		sleep(ctx, m.ctx, min(m.cfg.backoff(failures), left))
		if ctx.Err() != nil {
			return fmt.Errorf("%w; last failure: %w", unlost(ctx, ctxErr(ctx)), err)
		}
	}
}

// abandon gives up the lock of a downgrade that failed, which the store may have in
// either mode, and returns the error for the caller, and the loss, if it is one.
func (m *Manager) abandon(ctx context.Context, l *Lock, err error) (*LostError, error) {
	m.mu.Lock()
	if l.err != nil {
		defer m.mu.Unlock()
		loss, _ := errors.AsType[*LostError](l.err)
		return loss, l.err
	}
	last := m.letGo(l)
	m.mu.Unlock()
	err = fmt.Errorf("%w: %w", ErrReleased, err)
	if !last {
		return nil, err // its owner has entered it again meanwhile
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawPatience)
	defer cancel()
	loss, left := m.free(ctx, l)
	switch {
	case loss != nil:
		return loss, loss
	case left != nil:
		err = fmt.Errorf("%w; %w: giving back: %w", err, ErrIndeterminate, left)
	}
	return nil, err
}
