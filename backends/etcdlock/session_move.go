package etcdlock

import (
	"context"
	"errors"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/sessionpool"
)

// ensureLease moves a stored ticket to a session that suits the TTL, unless its
// own does. The caller must check the entry again afterwards.
func (b *Backend) ensureLease(ctx context.Context, e *entry, ttl time.Duration) error {
	b.mu.Lock()
	from, done := e.lease.Session(), e.dropped || e.lease.Lasts(ttl)
	b.mu.Unlock()
	if done {
		return nil
	}
	if from != nil {
		ttl = max(ttl, from.Class)
	}
	to, err := b.sessions.Get(ctx, class(ttl))
	if err != nil {
		return err
	}
	t, err := b.startMove(e, from, to)
	if errors.Is(err, errExpiresSooner) {
		if err = b.sessions.Renew(ctx, to); err == nil || errors.Is(err, sessionpool.ErrGone) {
			return errConflict
		}
	}
	if err != nil {
		return b.classify(ctx, err)
	}
	r, err := b.puts.Do(ctx, e.name, t)
	return b.classify(ctx, b.finishMove(e, to, r, err))
}

var errExpiresSooner = errors.New("the new lease expires before the old one")

// startMove returns a put, which keeps the create revision. It compares the last
// known write, so at most one of several moves in flight applies.
func (b *Backend) startMove(e *entry, from, to *session) (txn, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if e.dropped || e.lease.Session() != from || to.Ended() {
		return txn{}, errConflict
	}
	if now := time.Now(); from != nil && to.Remaining(now) < from.Remaining(now) {
		return txn{}, errExpiresSooner // the holder's deadline may rest on the old lease
	}
	e.lease.MayMoveTo(to)
	put, get := e.put(e.ttl, to), clientv3.OpGet(e.name)
	return txn{
		conds: []clientv3.Cmp{createdAt(e.name, e.rev), modifiedAt(e.name, e.mod)},
		then:  []clientv3.Op{put}, otherwise: []clientv3.Op{get}, access: []clientv3.Op{put, get},
	}, nil
}

// finishMove records the outcome of a move. After most errors the ticket stays a
// member of both sessions, until a read shows which it is attached to.
func (b *Backend) finishMove(e *entry, to *session, r result, err error) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case leaseGone(err):
		e.lease.CancelMove(to)
		b.sessions.End(to)
		return errConflict
	case err != nil:
		return err
	case r.succeeded:
		b.observe(e, e.rev, r.rev, to.Data.id)
	case !b.verify(e, r.kvs(0)):
		b.lose(e, driver.ReasonGone)
	}
	return nil
}

// moveWaiter keeps a waiter's position when its lease is about to expire.
func (b *Backend) moveWaiter(e *entry, ttl time.Duration) {
	ctx, cancel := context.WithTimeout(b.tasks.Context(), backgroundTimeout)
	defer cancel()
	_ = b.ensureLease(ctx, e, ttl) // the next poll tries again
}
