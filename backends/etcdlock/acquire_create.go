package etcdlock

import (
	"context"
	"fmt"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/tickets"
)

// create creates the ticket and reads the queue ahead of it, in one transaction.
func (a *acquisition) create(ctx context.Context) error {
	b := a.b
	if err := a.prepareCount(ctx); err != nil {
		return err
	}
	holding, waiting, err := a.sessions(ctx)
	if err != nil {
		return err
	}
	sessions := slices.Compact([]*session{holding, waiting})
	leave, err := b.queueReads.Take(ctx, a.req.Key)
	if err != nil {
		return err
	}
	t := b.guarded(a.createTxn(holding, waiting), sessions)
	r, err := b.puts.Do(ctx, a.req.Key, b.followGuards(ctx, t, sessions))
	leave()
	if err != nil {
		return a.createFailed(ctx, err, sessions)
	}
	if !r.succeeded {
		b.observeGuards(r, sessions)
		return a.refused(ctx, r)
	}
	s := holding
	if nested := r.responses[len(r.responses)-1].GetResponseTxn(); nested != nil && !nested.Succeeded {
		s = waiting
	}
	if !a.recordCreated(r.rev, s) {
		return errConflict
	}
	if a.checkedAt != 0 {
		return a.decideByCount(ctx, r)
	}
	ahead, err := parseTickets(b.opts.Prefix, r.kvs(0))
	if err != nil {
		return a.reject(ctx, err)
	}
	own := ticket{Kind: a.kind(), name: a.e.name, rev: r.rev, value: value{owner: a.req.Owner}}
	return a.decide(ctx, append(ahead, own), r.rev)
}

// sessions returns the sessions for a holder and for a waiter. A waiter's is
// short, so that a dead one does not block the queue for long.
func (a *acquisition) sessions(ctx context.Context) (holding, waiting *session, err error) {
	holding, err = a.b.sessions.Get(ctx, class(a.req.TTL))
	if err != nil || !a.req.Enqueue || class(a.waiterTTL()) == holding.Class {
		return holding, holding, err
	}
	waiting, err = a.b.sessions.Get(ctx, class(a.waiterTTL()))
	if a.checkedAt != 0 && a.req.Limit > 1 {
		// Only the first ticket starts on the holder's lease, and the comparison
		// that finds out reads all the others.
		return waiting, waiting, err
	}
	return holding, waiting, err
}

func (a *acquisition) createTxn(holding, waiting *session) txn {
	req, prefix := a.req, a.b.opts.Prefix
	start, end := lockBase(prefix, req.Key), lockEnd(prefix, req.Key)
	list, put := a.b.queueOp(req.Key), a.e.put(req.TTL, holding)
	t := txn{then: []clientv3.Op{list, put}, otherwise: []clientv3.Op{list}}
	t.access = t.then
	if !req.Enqueue && req.Mode == driver.Exclusive && a.freeAt == 0 {
		t.conds, t.then = []clientv3.Cmp{empty(start, end)}, []clientv3.Op{put}
		return t
	}

	sameLimit := limitBase(prefix, req.Key, req.Limit)
	t.conds = []clientv3.Cmp{createdAt(a.e.name, 0), empty(start, sameLimit), empty(after(sameLimit), end)}
	blockers := sameLimit
	if req.Mode == driver.Shared {
		blockers = modeBase(prefix, req.Key, 1, driver.Exclusive)
	}
	// Comparisons cannot count permits. They can show that none was taken since freeAt.
	free := clientv3.Compare(clientv3.CreateRevision(blockers).WithRange(after(blockers)), "<", a.freeAt+1)
	if !req.Enqueue {
		t.conds = append(t.conds, free)
	} else if waiting != holding {
		wait := a.e.put(req.TTL, waiting)
		t.then = []clientv3.Op{list, clientv3.OpTxn([]clientv3.Cmp{free}, []clientv3.Op{put}, []clientv3.Op{wait})}
	}
	if a.checkedAt != 0 {
		t.then = append(a.countOps(), t.then[1])
	}
	return t
}

// recordCreated records a new ticket. It returns false, and has the ticket
// deleted, if its entry or its session has ended in the meantime.
func (a *acquisition) recordCreated(rev int64, s *session) bool {
	b, e := a.b, a.e
	b.mu.Lock()
	defer b.mu.Unlock()
	if rev < e.rev {
		return false // a concurrent call has stored a later ticket under the name
	}
	b.observe(e, rev, rev, s.Data.id)
	if e.dropped || e.rev != rev || s.Ended() {
		b.discard(e)
		return false
	}
	a.created = e
	return true
}

// createFailed records what a failed request may have stored.
func (a *acquisition) createFailed(ctx context.Context, err error, sessions []*session) error {
	b, e := a.b, a.e
	if leaseGone(err) {
		return b.refreshGuards(ctx, sessions)
	}
	err = b.classify(ctx, err)
	applied := false
	if hasProblem(err, ProblemNoSpace) {
		// etcd applies the request that exhausts the quota, and still returns this error.
		if resp, readErr := b.get(ctx, clientv3.OpGet(e.name)); readErr != nil {
			err = fmt.Errorf("etcdlock: the ticket may have been created: %v", err)
		} else {
			applied = len(resp.Kvs) > 0
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if applied && (e.rev == 0 || e.dropped) {
		e.orphaned = true
		b.drop(e)
	}
	if !storeerr.HadNoEffect(err) {
		for _, s := range sessions {
			e.pending.Add(s)
		}
	}
	return err
}

// refused finds out from the queue why the ticket was not created.
func (a *acquisition) refused(ctx context.Context, r result) error {
	list, err := parseTickets(a.b.opts.Prefix, r.kvs(0))
	if err != nil {
		return a.reject(ctx, err)
	}
	if err := a.obstacle(list, r.rev); err != nil {
		return err
	}
	return a.resume(ctx, list, r.rev)
}

// resume decides a ticket that an earlier request has created, from the queue that this one
// has read. After a batch has timed out, each of its callers would otherwise poll by itself.
// It returns errConflict if the owner has no such ticket.
func (a *acquisition) resume(ctx context.Context, list []ticket, readAt int64) error {
	i := findOwner(list, a.req.Owner, 0)
	if i < 0 {
		return errConflict
	}
	if err := a.pin(); err != nil {
		return err
	}
	if a.rev != list[i].rev {
		return errConflict // the ticket was not adopted, because it is being deleted
	}
	return a.decide(ctx, list[:i+1], readAt)
}

// obstacle returns the refusal that follows from a queue. If there is none, it
// prepares the next attempt.
func (a *acquisition) obstacle(list []ticket, readAt int64) error {
	b, req := a.b, a.req
	b.mu.Lock()
	defer b.mu.Unlock()
	if i := findOwner(list, req.Owner, 0); i >= 0 {
		if list[i].Kind != a.kind() {
			return pkg.KindMismatch(req.Key)
		}
		if e := b.adopt(list[i], readAt); e != nil && i < tickets.Holders(list) {
			e.granted = true
		}
		return nil
	}
	if a.e.rev == 0 && slices.ContainsFunc(list, func(t ticket) bool { return t.name == a.e.name }) {
		a.e.nameTaken = true
		b.drop(a.e)
	}
	switch {
	case len(list) > 0 && list[0].Limit != req.Limit:
		return &driver.LimitError{Key: req.Key, Want: req.Limit, Have: list[0].Limit}
	case req.Enqueue:
	case tickets.Holders(append(list, ticket{Kind: a.kind()})) <= len(list):
		return &driver.HeldError{Holder: list[0].owner, Token: list[0].rev}
	case req.Limit > 1:
		a.freeAt = readAt
	}
	return nil
}
