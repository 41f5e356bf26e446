package dlm

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// ownedKey identifies a key that an owner (see WithOwner) holds or is acquiring.
type ownedKey struct{ key, owner string }

// owned is the result of an owner's first acquisition of a key.
type owned struct {
	ready chan struct{} // closed when that acquisition has returned
	g     *grant        // nil if it failed
}

// acquireAs acquires the key for an owner. It re-enters the owner's grant if there is
// one, and waits for the result if the owner is already acquiring the key.
func (a *acquisition) acquireAs(ctx context.Context, owner string) (*Lock, error) {
	m, key := a.m, ownedKey{key: a.req.Key, owner: owner}
	a.req.Party = m.party(owner)
	for {
		m.mu.Lock()
		o := m.owned[key]
		if o == nil {
			o = &owned{ready: make(chan struct{})}
			m.owned[key] = o
			m.mu.Unlock()
			return a.acquireFirst(ctx, key, o)
		}
		m.mu.Unlock()
		select {
		case <-o.ready:
		default:
			if !a.req.Enqueue {
				return nil, &LockConflictError{Key: a.req.Key}
			}
		}
		select {
		case <-o.ready:
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %w", &LockConflictError{Key: a.req.Key}, ctxErr(ctx))
		case <-m.ctx.Done():
			return nil, ErrClosed
		}
		if o.g == nil {
			continue
		}
		l, err := m.reenter(ctx, o.g, &a.req, a.maxHold)
		if l != nil || err != nil {
			return l, err
		}
	}
}

// acquireFirst acquires the key from the store, and publishes the result in o.
func (a *acquisition) acquireFirst(ctx context.Context, key ownedKey, o *owned) (l *Lock, err error) {
	m := a.m
	defer func() {
		if l == nil {
			m.mu.Lock()
			if m.owned[key] == o {
				delete(m.owned, key)
			}
			m.mu.Unlock()
		}
		close(o.ready)
	}()
	g, err := a.run(ctx)
	if err != nil {
		return nil, err
	}
	g.owned = &key
	o.g = g
	if l, err = m.admit(g); err != nil {
		o.g = nil
	}
	return l, err
}

// reenter adds a nested lock to a grant. It returns nil, nil if the grant has ended.
func (m *Manager) reenter(ctx context.Context, g *grant, req *driver.Request, maxHold time.Duration) (*Lock, error) {
	now := m.clock.now()
	m.mu.Lock()
	g.expire(now)
	if !g.state.Held() {
		m.mu.Unlock()
		return nil, nil
	}
	if err := g.checkReentry(req); err != nil {
		m.mu.Unlock()
		return nil, err
	}
	l := g.newLock(now)
	if req.TTL <= g.state.TTL() {
		g.limitHold(now, maxHold)
		m.mu.Unlock()
		return l, nil
	}
	// A nested lock with a longer TTL extends the grant.
	l.provisional = true
	m.mu.Unlock()
	err := m.extend(ctx, l, req.TTL)
	m.mu.Lock()
	lost := l.lost
	var loss Event
	if lost {
		loss = g.lossEvent(l, m.clock.now())
	}
	if err == nil {
		l.provisional = false
		g.limitHold(now, maxHold)
	}
	m.mu.Unlock()
	switch {
	case lost:
		m.observeLease(loss) // the owner may have released its other locks meanwhile
		return nil, nil
	case err == nil:
		return l, nil
	}
	return nil, errors.Join(err, m.release(context.WithoutCancel(ctx), l))
}

// checkReentry returns an error if the grant cannot serve another request of its owner.
// An exclusive grant serves a shared request. In the opposite case the owner would wait
// for itself.
func (g *grant) checkReentry(req *driver.Request) error {
	switch {
	case g.limit != req.Limit:
		return &LimitError{Key: g.key, Want: req.Limit, Have: g.limit}
	case g.mode == Shared && req.Mode == Exclusive:
		return &UpgradeError{Key: g.key, Token: g.token}
	}
	return nil
}
