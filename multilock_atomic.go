package dlm

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// atomicAcquisition acquires the keys of a MultiLock in one store request. It never queues.
type atomicAcquisition struct {
	m     *Manager
	parts []*acquisition // one for each key
	reqs  []driver.Request
	owner string // of the context, or ""
	owned []*owned
	began instant

	mayHold     bool  // the store may hold grants of ours
	withdrawErr error // set if their withdrawal failed
}

// acquireAtomically tries to acquire all keys in one request. If done is false,
// the caller acquires them one by one; err then reports a failed withdrawal.
func (m *Manager) acquireAtomically(ctx context.Context, keys []string, ttl time.Duration, noWait bool) (locks []*Lock, done bool, err error) {
	op := "acquire"
	if noWait {
		op = "try"
	}
	a := &atomicAcquisition{m: m, owner: OwnerFromContext(ctx), began: m.clock.now()}
	for _, key := range keys {
		req, maxHold, err := m.prepare(key, ttl, &AcquireOptions{NoWait: true})
		if err != nil {
			return nil, false, nil // acquiring the keys one by one reports it
		}
		req.Owner, req.Party = newValue(m.cfg.Label), m.party(a.owner)
		a.reqs = append(a.reqs, req)
		a.parts = append(a.parts, &acquisition{m: m, req: req, maxHold: maxHold})
	}
	if m.enter(ctx) != nil {
		return nil, false, nil // likewise
	}
	defer m.calls.Done()
	if a.owner != "" {
		if !a.reserve() {
			return nil, false, nil
		}
		defer a.unreserve()
	}

	grants, err := a.run(ctx)
	failed := keys[0]
	switch conflict, held := errors.AsType[*LockConflictError](err); {
	case err == nil:
		if locks = a.admit(grants); locks == nil {
			a.removeWaiters()
			err = a.withdraw(context.Background(), ErrClosed)
		}
	case held && noWait:
		failed = conflict.Key
	case held || storeerr.Rejected(err):
		return nil, false, a.withdrawErr
	}
	a.unreserve() // the observer may ask for a key of the same owner
	if err != nil {
		m.observeAcquire(ctx, nil, Event{Kind: EventAcquireFailed, Key: failed, Err: err, Duration: m.clock.now() - a.began})
		return nil, true, m.wrap(op, failed, err)
	}
	for _, l := range locks {
		m.observeAcquire(ctx, l, l.event(EventAcquired, m.clock.now()-a.began))
	}
	return locks, true, nil
}

// reserve makes the owner's concurrent requests for these keys wait for the result.
// It returns false if the owner already holds or awaits one of them.
func (a *atomicAcquisition) reserve() bool {
	m := a.m
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, req := range a.reqs {
		if m.owned[ownedKey{key: req.Key, owner: a.owner}] != nil {
			return false
		}
	}
	for _, req := range a.reqs {
		o := &owned{ready: make(chan struct{})}
		m.owned[ownedKey{key: req.Key, owner: a.owner}] = o
		a.owned = append(a.owned, o)
	}
	return true
}

// unreserve wakes the requests that wait for the result.
func (a *atomicAcquisition) unreserve() {
	m := a.m
	m.mu.Lock()
	defer m.mu.Unlock()
	for i, o := range a.owned {
		key := ownedKey{key: a.reqs[i].Key, owner: a.owner}
		if o.g == nil && m.owned[key] == o {
			delete(m.owned, key)
		}
		close(o.ready)
	}
	a.owned = nil
}

// run requests the grants, and withdraws them after a failure.
func (a *atomicAcquisition) run(ctx context.Context) ([]*grant, error) {
	for i := range a.reqs {
		a.m.addWaiter(&a.reqs[i]) // to receive EventLost
	}
	grants, err := a.requestWithRetries(ctx)
	if err != nil {
		a.removeWaiters()
		if a.mayHold {
			err = a.withdraw(ctx, err)
		}
	}
	return grants, err
}

// removeWaiters stops the delivery of events.
func (a *atomicAcquisition) removeWaiters() {
	for i := range a.reqs {
		a.m.removeWaiter(a.reqs[i].Owner)
	}
}

func (a *atomicAcquisition) requestWithRetries(ctx context.Context) ([]*grant, error) {
	m := a.m
	for failures := 1; ; failures++ {
		start := m.clock.now()
		var leases []driver.Lease
		err := m.callStore(ctx, "acquire", a.reqs[0].Key, func(ctx context.Context) (err error) {
			leases, err = m.multi.AcquireAll(ctx, a.reqs)
			return err
		})
		if err == nil {
			a.mayHold = true
			var grants []*grant
			if grants, err = a.grants(leases, start); err == nil {
				return grants, nil
			}
		}
		if held, ok := errors.AsType[*driver.HeldError](err); ok {
			return nil, conflict(held.Key, held)
		}
		if storeerr.Rejected(err) {
			return nil, err
		}
		if !storeerr.HadNoEffect(err) {
			a.mayHold = true
		}
		part := a.parts[0]
		part.lastErr = err
		if end := part.ended(ctx); end != nil {
			return nil, end
		}
		if permanent(err) || m.policy.RetriesExhausted(failures) {
			return nil, err
		}
		sleep(ctx, m.ctx, m.retryDelay(err, failures))
		if end := part.ended(ctx); end != nil {
			return nil, end
		}
	}
}

// grants converts the leases. It fails if one expired before the response arrived.
func (a *atomicAcquisition) grants(leases []driver.Lease, start instant) ([]*grant, error) {
	if len(leases) != len(a.parts) {
		return nil, fmt.Errorf("dlm: the backend granted %d of %d keys", len(leases), len(a.parts))
	}
	grants := make([]*grant, len(leases))
	for i, part := range a.parts {
		if grants[i] = part.accept(&leases[i], start); grants[i] == nil {
			return nil, errLate
		}
	}
	return grants, nil
}

// admit makes the grants held locks, or returns nil if the manager was closed
// meanwhile.
func (a *atomicAcquisition) admit(grants []*grant) []*Lock {
	m := a.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		return nil
	}
	var locks []*Lock
	for i, g := range grants {
		if a.owned != nil {
			g.owned = &ownedKey{key: g.key, owner: a.owner}
			a.owned[i].g = g
		}
		locks = append(locks, m.admitNow(g))
	}
	return locks
}

// withdraw removes what the store may hold of all keys, and returns the error for
// the caller.
func (a *atomicAcquisition) withdraw(ctx context.Context, err error) error {
	errs := make([]error, len(a.reqs))
	var wg sync.WaitGroup
	for i := range a.reqs {
		wg.Go(func() {
			errs[i] = a.m.withdraw(ctx, &a.reqs[i])
		})
	}
	wg.Wait()
	if a.withdrawErr = errors.Join(errs...); a.withdrawErr != nil {
		return fmt.Errorf("%w; %w", err, a.withdrawErr)
	}
	return err
}
