package consullock

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/tickets"
)

// longQueue is the number of tickets from which requests avoid reading them all.
const longQueue = 32

// acquisition is one call of Acquire.
type acquisition struct {
	*entry
	req      driver.Request
	kind     tickets.Kind
	start    time.Time
	mustRead bool // the attempt to create a ticket without a read is used up
}

// Acquire implements [driver.Backend]. Every grant rests on a write or a consistent
// read of the owner's ticket during this call.
func (b *Backend) Acquire(ctx context.Context, req driver.Request) (lease driver.Lease, err error) {
	if err := b.ready(ctx); err != nil {
		return lease, err
	}
	e := b.retain(req.Key, req.Owner)
	defer e.leave()
	a := acquisition{entry: e, req: req, kind: tickets.Kind{Mode: req.Mode, Limit: req.Limit}, start: time.Now()}
	err = e.update(ctx, func() (err error) {
		if err = a.reachHead(ctx); err == nil {
			lease, err = a.confirm(ctx)
		}
		switch {
		case err == nil, errors.Is(err, errChanged), errors.Is(err, driver.ErrHeld):
			return err
		case errors.Is(err, errOtherKind):
			return pkg.KindMismatch(req.Key)
		}
		return e.failure(ctx, err)
	})
	return lease, err
}

var errOtherKind = errors.New("the owner's ticket has another mode or limit")

// reachHead makes sure that the owner has a ticket. It returns nil if that holds the lock.
func (a *acquisition) reachHead(ctx context.Context) error {
	switch {
	case a.deleting:
		return cmp.Or(a.release(ctx, driver.Lease{}), errChanged)
	case a.pending != nil:
		_, err := a.reload(ctx)
		return cmp.Or(err, errChanged)
	case a.ticket == nil:
		if holds, err := a.createTicket(ctx); holds || err != nil {
			return err
		}
	}
	snap, err := a.readQueue(ctx)
	switch {
	case is(err, ProblemForeign) && !a.accepted:
		return cmp.Or(a.deleteTicket(ctx), err)
	case err != nil:
		return err
	case a.ticket == nil:
		return errChanged
	case a.ticket.Kind != a.kind:
		return errOtherKind
	}
	if ahead, _ := snap.search(a.ticket); !a.accepted {
		if err := a.checkAhead(snap.queue[:ahead]); err != nil {
			return cmp.Or(a.deleteTicket(ctx), err)
		}
	}
	if snap.holds(a.ticket) {
		return nil
	}
	return a.refuse(ctx, snap)
}

// checkAhead returns the reason why the request cannot queue behind these tickets, or nil.
func (a *acquisition) checkAhead(ahead []*ticket) error {
	switch err := checkFormat(ahead); {
	case err != nil:
		return err
	case (snapshot{queue: ahead}).ownedBy(a.owner) != nil:
		return errChanged // the next attempt adopts that ticket
	case len(ahead) > 0 && ahead[0].Limit != a.req.Limit:
		return &driver.LimitError{Key: a.req.Key, Want: a.req.Limit, Have: ahead[0].Limit}
	}
	return nil
}

// readQueue reads as much as it takes to decide whether the owner's ticket holds the lock.
func (a *acquisition) readQueue(ctx context.Context) (snapshot, error) {
	a.b.mu.Lock()
	snap, woken := a.lock.recent(), a.woken
	a.b.mu.Unlock()
	ahead, found := snap.search(a.ticket)
	holders := snap.holders()
	if ahead-holders >= longQueue && !woken && !a.granted && a.req.Enqueue && (a.accepted || a.checkAhead(snap.queue[:ahead]) == nil) {
		return snap, nil // far from the head
	}
	if found && (woken || len(snap.queue) >= longQueue) && (ahead < holders || ahead < maxTxnOps) {
		var obstacles []*ticket
		if ahead >= holders {
			obstacles = slices.Clone(snap.queue[:ahead])
		}
		versions, err := a.b.readVersions(ctx, a.b.slots, append(obstacles, a.ticket))
		if err != nil {
			return snap, err
		}
		if versions[a.ticket] == a.ticket.mod {
			deleted := slices.DeleteFunc(obstacles, func(t *ticket) bool { return versions[t] != 0 })
			a.lock.noteDeleted(deleted...)
			return snap.without(deleted...), nil
		}
	}
	return a.readAll(ctx)
}

// readAll reads the whole queue, and finds the owner's ticket in it.
func (a *acquisition) readAll(ctx context.Context) (snapshot, error) {
	snap, err := a.b.reads.Read(ctx, a.req.Key)
	if err == nil {
		a.adopt(snap)
	}
	return snap, err
}

// refuse returns the [driver.HeldError] for a request. The snapshot is empty if
// only a lock-delay is in the way; no event marks its end, so the waiter polls.
func (a *acquisition) refuse(ctx context.Context, snap snapshot) error {
	if a.ticket != nil && !a.accepted && !a.req.Enqueue {
		if err := a.deleteTicket(ctx); err != nil {
			return err
		}
	}
	held := &driver.HeldError{}
	if len(snap.queue) > 0 && !snap.queue[0].orphaned() {
		held.Holder, held.Token = snap.queue[0].owner, int64(snap.queue[0].create)
	}
	a.b.mu.Lock()
	defer a.b.mu.Unlock()
	a.lock.contendedAt = time.Now()
	if a.ticket == nil {
		return held
	}
	ahead, _ := snap.search(a.ticket)
	held.Position, held.Ticket = ahead-snap.holders()+1, int64(a.ticket.create)
	a.accepted, a.manager = true, a.req.Manager
	a.stopWaiting()
	if len(snap.queue) > 0 && a.manager != "" {
		a.startWaiting()
	}
	return held
}

// confirm grants the lock to a ticket that holds it.
func (a *acquisition) confirm(ctx context.Context) (driver.Lease, error) {
	a.b.mu.Lock()
	a.manager = a.req.Manager
	s := a.member.Session()
	stale := suits(s, a.req.TTL) && s.WorthRenewing() && leaseAge(s, a.start, a.req.TTL) > a.req.TTL/10
	a.b.mu.Unlock()
	if stale {
		a.b.sessions.TryRenew(ctx, s)
	}
	age, err := a.grant(ctx, a.start, a.req.TTL)
	switch {
	case errors.Is(err, errLockDelay):
		return driver.Lease{}, a.refuse(ctx, snapshot{})
	case err != nil:
		return driver.Lease{}, err
	}
	return driver.Lease{Key: a.req.Key, Owner: a.owner, Token: int64(a.ticket.create), TTL: a.req.TTL, Mode: a.req.Mode, Age: age}, nil
}
