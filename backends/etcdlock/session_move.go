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
	fromID := e.leaseID
	b.mu.Unlock()
	if done {
		return nil
	}
	var to *session
	var err error
	if from != nil {
		to, err = b.sessions.Get(ctx, class(max(ttl, from.Class)))
	} else {
		to, err = b.sessionOutlasting(ctx, fromID, ttl)
	}
	if err != nil {
		return err
	}
	t, err := b.startMove(e, fromID, to)
	if errors.Is(err, errExpiresSooner) {
		if err = b.sessions.Renew(ctx, to); err == nil || errors.Is(err, sessionpool.ErrGone) {
			return errConflict
		}
	}
	if err != nil {
		return b.classify(ctx, err)
	}
	r, err := b.moves.Do(ctx, e.name, t)
	return b.classify(ctx, b.finishMove(e, to, r, err))
}

// sessionOutlasting returns a session for a ticket that another backend has granted.
// The holder's deadline may rest on that backend's lease, whatever TTL it asks for now.
func (b *Backend) sessionOutlasting(ctx context.Context, lease clientv3.LeaseID, ttl time.Duration) (*session, error) {
	resp, err := b.timeToLive(ctx, lease)
	if err != nil {
		return nil, b.classify(ctx, err)
	}
	expires := time.Now().Add(time.Duration(min(resp.TTL+1, resp.GrantedTTL)) * time.Second)
	s, err := b.sessions.Get(ctx, class(max(ttl, time.Duration(resp.GrantedTTL)*time.Second)))
	if err != nil {
		return nil, err
	}
	leave, err := b.moveRenewals.Take(ctx, s.ID) // one renewal serves many moves
	if err != nil {
		return nil, err
	}
	defer leave()
	outlasts := func() bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		return !s.Renewed().Add(s.TTL).Before(expires)
	}
	if outlasts() {
		return s, nil
	}
	if err := b.sessions.Renew(ctx, s); err != nil && !errors.Is(err, sessionpool.ErrGone) {
		return nil, b.classify(ctx, err)
	}
	if !outlasts() {
		return nil, errConflict
	}
	return s, nil
}

var errExpiresSooner = errors.New("the new lease expires before the old one")

// startMove returns a put, which keeps the create revision. It compares the last
// known write, so at most one of several moves in flight applies.
func (b *Backend) startMove(e *entry, fromID clientv3.LeaseID, to *session) (txn, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if e.detached {
		return txn{}, errDetached
	}
	if e.dropped || e.leaseID != fromID || to.Ended() {
		return txn{}, errConflict
	}
	if from, now := e.lease.Session(), time.Now(); from != nil && to.Remaining(now) < from.Remaining(now) {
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
	ctx, cancel := context.WithTimeout(b.tasks.Context(), b.slowTimeout(backgroundTimeout))
	defer cancel()
	_ = b.ensureLease(ctx, e, ttl) // the next poll tries again
}
