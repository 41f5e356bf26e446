package etcdlock

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

var errTooManyKeys = fmt.Errorf("%w: etcdlock: too many keys for one transaction", errors.ErrUnsupported)

// AcquireAll implements [driver.MultiAcquirer] for as many locks as fit in one transaction.
func (b *Backend) AcquireAll(ctx context.Context, reqs []driver.Request) (leases []driver.Lease, err error) {
	parts, start := make([]*acquisition, len(reqs)), time.Now()
	for i, req := range reqs {
		parts[i] = &acquisition{b: b, req: req, start: start}
	}
	err = b.run(ctx, func() error { return b.attemptAll(ctx, parts) })
	for _, a := range parts {
		if a.finish(err != nil); err == nil {
			leases = append(leases, a.lease)
		}
	}
	return leases, err
}

func (b *Backend) attemptAll(ctx context.Context, parts []*acquisition) error {
	var t txn
	byClass := make(map[time.Duration]*session)
	for _, a := range parts {
		if err := a.addTo(ctx, &t, byClass); err != nil {
			return a.withKey(err)
		}
	}
	sessions := slices.Collect(maps.Values(byClass))
	if len(parts)+len(sessions) > maxOps {
		return errTooManyKeys
	}
	if !b.multiLocks.Enter(ctx.Done()) {
		return storeerr.NotApplied(b.classify(ctx, ctx.Err()))
	}
	r, err := b.commit(ctx, b.guarded(t, sessions))
	b.multiLocks.Leave()
	if err != nil {
		return b.createAllFailed(ctx, err, parts, sessions)
	}
	if !r.succeeded {
		b.observeGuards(r, sessions)
		return b.refusedAll(parts, r)
	}
	for _, a := range parts {
		if a.rev == 0 && !a.recordCreated(r.rev, byClass[class(a.req.TTL)]) {
			err = errConflict
		}
	}
	for i := 0; i < len(parts) && err == nil; i++ {
		err = parts[i].confirm(ctx)
	}
	return err
}

// addTo extends a transaction: the lock must be free, or held by the owner.
func (a *acquisition) addTo(ctx context.Context, t *txn, byClass map[time.Duration]*session) error {
	b, key, c := a.b, a.req.Key, class(a.req.TTL)
	err := a.pin()
	if err == nil && a.rev != 0 && !a.granted {
		err = a.poll(ctx)
	}
	if err == nil && byClass[c] == nil {
		byClass[c], err = b.sessions.Get(ctx, c)
	}
	if err != nil {
		return err
	}
	if a.rev != 0 {
		t.conds = append(t.conds, createdAt(a.e.name, a.rev))
	} else {
		t.conds = append(t.conds, empty(lockBase(b.opts.Prefix, key), lockEnd(b.opts.Prefix, key)))
		t.then = append(t.then, a.e.put(a.req.TTL, byClass[c]))
	}
	t.otherwise = append(t.otherwise, b.queueOp(key, clientv3.WithLimit(1)))
	return nil
}

// createAllFailed reports an unknown outcome if that of any one ticket is unknown.
func (b *Backend) createAllFailed(ctx context.Context, cause error, parts []*acquisition, sessions []*session) error {
	if tooManyOps(cause) {
		return errTooManyKeys
	}
	err := b.classify(ctx, cause)
	for _, a := range parts {
		if a.rev != 0 {
			continue
		}
		if one := a.createFailed(ctx, cause, sessions); storeerr.HadNoEffect(err) {
			err = one
		}
	}
	return err
}

// refusedAll finds the reason for a refusal in the first ticket of each lock.
func (b *Backend) refusedAll(parts []*acquisition, r result) error {
	for i, a := range parts {
		head, err := parseTickets(b.opts.Prefix, r.kvs(i))
		if err != nil {
			return err
		}
		if a.rev != 0 && findOwner(head, a.req.Owner, a.rev) < 0 {
			b.mu.Lock()
			b.drop(a.e)
			b.mu.Unlock()
		}
		if err := a.obstacle(head, r.rev); err != nil {
			return a.withKey(err)
		}
	}
	return errConflict
}

// withKey names the lock in a refusal.
func (a *acquisition) withKey(err error) error {
	if held, ok := errors.AsType[*driver.HeldError](err); ok {
		held.Key = a.req.Key
	}
	return err
}
