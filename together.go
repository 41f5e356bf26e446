package dlm

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// together is the acquisition of several keys in one step of the store. All of it
// is as with one acquisition, but that it never waits in a queue.
type together struct {
	m     *Manager
	parts []*acquisition // one for each key
	reqs  []driver.Request
	owner string // of the context, or ""
	owned []*owned
	began instant

	traces bool  // the store may hold grants of ours
	left   error // why it is not known whether they were withdrawn
}

// takeTogether takes all keys in one step. done is false if they are to be taken one
// by one instead; then nothing has happened that anybody could tell, unless err says
// that something may be left.
func (m *Manager) takeTogether(ctx context.Context, keys []string, ttl time.Duration, noWait bool) (locks []*Lock, done bool, err error) {
	op := "acquire"
	if noWait {
		op = "try"
	}
	t := &together{m: m, owner: OwnerFromContext(ctx), began: m.clock.now()}
	for _, key := range keys {
		req, maxHold, err := m.prepare(key, ttl, &AcquireOptions{NoWait: true})
		if err != nil {
			return nil, false, nil // the first key will say so
		}
		req.Owner, req.Party = newValue(m.cfg.Label), m.party(t.owner)
		t.reqs = append(t.reqs, req)
		t.parts = append(t.parts, &acquisition{m: m, req: req, maxHold: maxHold})
	}
	if m.enter(ctx) != nil {
		return nil, false, nil // so will it say this
	}
	defer m.calls.Done()
	if t.owner != "" {
		if !t.reserve() {
			return nil, false, nil
		}
		defer t.settle()
	}

	grants, err := t.run(ctx)
	failed := keys[0]
	switch conflict, held := errors.AsType[*LockConflictError](err); {
	case err == nil:
		if locks = t.admit(grants); locks == nil {
			t.forget()
			err = t.withdraw(context.Background(), ErrClosed)
		}
	case held && noWait:
		failed = conflict.Key
	case held || refused(err):
		return nil, false, t.left
	}
	t.settle() // the observer may ask for a key of the same owner
	if err != nil {
		m.observeAcquire(ctx, nil, Event{Kind: EventAcquireFailed, Key: failed, Err: err, Duration: m.clock.now() - t.began})
		return nil, true, m.wrap(op, failed, err)
	}
	for _, l := range locks {
		m.observeAcquire(ctx, l, Event{
			Kind: EventAcquired, Key: l.Key, Value: l.Value, Token: l.Token, Mode: l.Mode, Duration: m.clock.now() - t.began,
		})
	}
	return locks, true, nil
}

// reserve has the owner wait for the outcome if it asks for one of the keys meanwhile.
// It returns false, and does nothing, if the owner has one of them already, or may
// soon.
func (t *together) reserve() bool {
	m := t.m
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, req := range t.reqs {
		if m.owned[ownedKey{key: req.Key, owner: t.owner}] != nil {
			return false
		}
	}
	for _, req := range t.reqs {
		o := &owned{ready: make(chan struct{})}
		m.owned[ownedKey{key: req.Key, owner: t.owner}] = o
		t.owned = append(t.owned, o)
	}
	return true
}

// settle tells those who wait for the outcome.
func (t *together) settle() {
	m := t.m
	m.mu.Lock()
	defer m.mu.Unlock()
	for i, o := range t.owned {
		key := ownedKey{key: t.reqs[i].Key, owner: t.owner}
		if o.g == nil && m.owned[key] == o {
			delete(m.owned, key)
		}
		close(o.ready)
	}
	t.owned = nil
}

// run asks the store until it answers, and leaves nothing behind if it fails.
func (t *together) run(ctx context.Context) ([]*grant, error) {
	for i := range t.reqs {
		t.m.addWaiter(&t.reqs[i]) // for news of a loss
	}
	grants, err := t.loop(ctx)
	if err != nil {
		t.forget()
		if t.traces {
			err = t.withdraw(ctx, err)
		}
	}
	return grants, err
}

// forget ends the addresses for events.
func (t *together) forget() {
	for i := range t.reqs {
		t.m.removeWaiter(t.reqs[i].Owner)
	}
}

func (t *together) loop(ctx context.Context) ([]*grant, error) {
	m := t.m
	for failures := 1; ; failures++ {
		start := m.clock.now()
		var leases []driver.Lease
		err := m.callStore(ctx, "acquire", t.reqs[0].Key, func(ctx context.Context) (err error) {
			leases, err = m.multi.AcquireAll(ctx, t.reqs)
			return err
		})
		if err == nil {
			t.traces = true
			var grants []*grant
			if grants, err = t.grants(leases, start); err == nil {
				return grants, nil
			}
		}
		if held, ok := errors.AsType[*driver.HeldError](err); ok {
			return nil, conflict(held.Key, held)
		}
		if refused(err) {
			return nil, err
		}
		if !errors.Is(err, ErrNotApplied) {
			t.traces = true
		}
		part := t.parts[0]
		part.lastErr = err
		if end := part.ended(ctx); end != nil {
			return nil, end
		}
		if permanent(err) || failures > m.cfg.MaxRetries && m.cfg.MaxRetries >= 0 {
			return nil, err
		}
		sleep(ctx, m.ctx, m.cfg.backoff(failures))
		if end := part.ended(ctx); end != nil {
			return nil, end
		}
	}
}

// grants builds the grants for the leases, unless one of them was over before the
// answer came.
func (t *together) grants(leases []driver.Lease, start instant) ([]*grant, error) {
	if len(leases) != len(t.parts) {
		return nil, fmt.Errorf("dlm: the backend granted %d of %d keys", len(leases), len(t.parts))
	}
	grants := make([]*grant, len(leases))
	for i, part := range t.parts {
		deadline := validUntil(start, &leases[i])
		if deadline <= t.m.clock.now() {
			return nil, errLate
		}
		grants[i] = part.grant(&leases[i], deadline, start)
	}
	return grants, nil
}

// admit makes the grants held locks, or returns nil if the manager was closed
// meanwhile.
func (t *together) admit(grants []*grant) []*Lock {
	m := t.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		return nil
	}
	var locks []*Lock
	for i, g := range grants {
		if t.owned != nil {
			g.owned = &ownedKey{key: g.key, owner: t.owner}
			t.owned[i].g = g
		}
		locks = append(locks, m.admitNow(g))
	}
	return locks
}

// withdraw removes what the store may hold of all keys, and returns the error for
// the caller.
func (t *together) withdraw(ctx context.Context, err error) error {
	left := make([]error, len(t.reqs))
	var wg sync.WaitGroup
	for i := range t.reqs {
		wg.Go(func() {
			left[i] = t.m.withdraw(ctx, &t.reqs[i])
		})
	}
	wg.Wait()
	if t.left = errors.Join(left...); t.left != nil {
		return fmt.Errorf("%w; %w", err, t.left)
	}
	return err
}
