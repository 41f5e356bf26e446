package dlm

import (
	"context"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// extend implements Lock.Extend.
func (m *Manager) extend(ctx context.Context, l *Lock, ttl time.Duration) error {
	if err := checkTTL(ttl); err != nil {
		return err
	}
	ttl = max(ttl, m.props.MinTTL)
	if err := m.cfg.checkRenewInterval(ttl); err != nil {
		return err
	}
	if err := m.enterHeld(ctx, l); err != nil {
		return err
	}
	defer m.calls.Done()

	g := l.g
	m.mu.Lock()
	if err := g.awaitIdle(ctx, l.done); err != nil {
		defer m.mu.Unlock()
		if l.err != nil {
			return l.err
		}
		return fmt.Errorf("%w: %w", ErrNotApplied, err)
	}
	now := m.clock.exactly()
	g.expire(now)
	if l.err != nil {
		defer m.mu.Unlock()
		return l.err
	}
	callCtx, cancel := context.WithTimeout(ctx, g.state.ExtendTimeout(now, m.timeouts.current().timeout))
	defer cancel()
	g.beginRequest(cancel)
	batch := []driver.Renewal{{Lease: g.storeLease(), Err: errNoResult}}
	m.mu.Unlock()

	result := &batch[0]
	result.Lease.TTL = ttl
	sent := m.clock.now()
	err := m.callStore(callCtx, "extend", l.Key, func(ctx context.Context) error {
		m.backend.Extend(ctx, batch)
		return result.Err
	})
	result.Err = err

	m.mu.Lock()
	defer m.mu.Unlock()
	g.endRequest()
	if err == nil {
		g.state.AllowExtension(termOf(&result.Lease, sent))
	}
	m.renewer.applyResult(g, result, sent, m.clock.now(), true)
	switch {
	case l.err != nil:
		return l.err
	case !storeerr.InDoubt(err):
		return err
	}
	return fmt.Errorf("%w: %w", ErrIndeterminate, err)
}

// enterHeld is Manager.enter for a call that needs l to be held. If l has ended, that
// error takes precedence over one from the context or the manager.
func (m *Manager) enterHeld(ctx context.Context, l *Lock) error {
	if ctx != nil { // enter reports a nil context
		if err := l.Err(); err != nil {
			return err
		}
	}
	err := m.enter(ctx)
	if err == nil {
		return nil
	}
	if ended := l.Err(); ended != nil {
		return ended
	}
	return withoutLockCause(ctx, err)
}
