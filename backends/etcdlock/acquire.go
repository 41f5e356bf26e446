package etcdlock

import (
	"context"
	"errors"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/tickets"
)

// acquisition is the state of one request during a call.
type acquisition struct {
	b     *Backend
	req   driver.Request
	start time.Time

	e       *entry // pinned
	rev     int64  // e.rev at the start of the attempt
	granted bool   // e.granted at the start of the attempt
	created *entry // the entry whose ticket this call created
	// freeAt is a revision at which the lock had room for the request.
	freeAt int64
	// checkedAt is Backend.checked for the lock, if the attempt counts its tickets.
	checkedAt int64
	lease     driver.Lease // the result
}

// Acquire implements [driver.Backend].
func (b *Backend) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	a := &acquisition{b: b, req: req, start: time.Now()}
	if !req.Enqueue && req.Limit > 1 {
		// Concurrent tries for a permit would make each other start over.
		leave, err := b.permitTries.Take(ctx, req.Key)
		if err != nil {
			return driver.Lease{}, b.diagnose(err)
		}
		defer leave()
	}
	err := b.run(ctx, func() error { return a.attempt(ctx) })
	a.finish(storeerr.HadNoEffect(err))
	return a.lease, err
}

func (a *acquisition) attempt(ctx context.Context) error {
	if err := a.pin(); err != nil {
		return err
	}
	if a.rev == 0 {
		return a.create(ctx)
	}
	a.b.mu.Lock()
	place := a.e.cachedPlace()
	mustMove := a.granted && !a.e.lease.Lasts(a.req.TTL)
	a.b.mu.Unlock()
	switch {
	case mustMove:
		return a.confirm(ctx) // the move also verifies the ticket
	case place != nil && a.req.Enqueue:
		return place
	}
	return a.poll(ctx)
}

func (a *acquisition) kind() tickets.Kind { return tickets.Kind{Mode: a.req.Mode, Limit: a.req.Limit} }

// pin finds or adds the owner's entry.
func (a *acquisition) pin() error {
	b, id := a.b, entryID{a.req.Key, a.req.Owner}
	b.mu.Lock()
	defer b.mu.Unlock()
	e := b.entries[id]
	if e != nil && e.Kind != a.kind() {
		if e.mayExist() {
			return pkg.KindMismatch(id.key)
		}
		b.drop(e)
	}
	if e == nil || e.dropped {
		e = b.newEntry(id, a.kind())
	}
	e.ttl, e.requested, e.manager, e.releasing = a.req.TTL, a.start, a.req.Manager, false
	e.pins++
	b.unpin(a.e)
	a.e, a.rev, a.granted = e, e.rev, e.granted
	return nil
}

// finish ends the call. With undo, it deletes the ticket that the call created,
// unless a later call of the owner has found it.
func (a *acquisition) finish(undo bool) {
	a.b.mu.Lock()
	defer a.b.mu.Unlock()
	if e := a.created; undo && e != nil && !e.dropped && e.requested.Equal(a.start) {
		a.b.discard(e)
	}
	a.b.unpin(a.e)
}

// poll reads the queue up to the owner's ticket.
func (a *acquisition) poll(ctx context.Context) error {
	b := a.b
	leave, err := b.queueReads.Take(ctx, a.req.Key)
	if err != nil {
		return unconfirmed(ctx, err)
	}
	r, err := b.polls.get(ctx, b.queueOp(a.req.Key, clientv3.WithMaxCreateRev(a.rev)))
	leave()
	if err != nil && ctx.Err() != nil {
		return unconfirmed(ctx, err) // the ticket exists, even if the read was never sent
	}
	if err != nil {
		return err
	}
	list, err := parseTickets(b.opts.Prefix, r.Kvs)
	if err != nil {
		return a.reject(ctx, err)
	}
	if i := findOwner(list, a.req.Owner, a.rev); i >= 0 {
		return a.decide(ctx, list[:i+1], r.Header.Revision)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.drop(a.e)
	return errConflict
}

// decide grants or refuses the owner's ticket, which is the last of the list.
func (a *acquisition) decide(ctx context.Context, list []ticket, readAt int64) error {
	b, e, place := a.b, a.e, lastPlace(list)
	if place.Position == 0 {
		b.setChecked(a.req.Key, place.Ticket, len(list))
		return a.confirm(ctx)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.checked, a.req.Key) // the next request will probably wait too, which needs the list
	if e.dropped || e.granted {
		return errConflict // a watch event has overtaken the response
	}
	e.polled = time.Now()
	b.trackWaiter(e, list, readAt)
	if !e.lease.Lasts(0) {
		b.tasks.Go(func() { b.moveWaiter(e, a.waiterTTL()) })
	}
	return place
}

func (a *acquisition) waiterTTL() time.Duration { return min(a.req.TTL, a.b.opts.WaiterTTL) }

// confirm grants a ticket that holds the lock.
func (a *acquisition) confirm(ctx context.Context) error {
	b, e := a.b, a.e
	if err := b.ensureLease(ctx, e, a.req.TTL); errors.Is(err, errConflict) {
		return err
	} else if err != nil {
		return unconfirmed(ctx, err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if !e.lease.Lasts(a.req.TTL) {
		return errConflict
	}
	e.granted = true
	b.trackLater(e)
	a.lease = e.grant(a.start)
	return nil
}

// reject fails a request that has met an unknown record, and withdraws its ticket.
func (a *acquisition) reject(ctx context.Context, cause error) error {
	b := a.b
	b.mu.Lock()
	queued := !a.e.granted && a.e.mayExist()
	if queued {
		b.discard(a.e)
	}
	b.mu.Unlock()
	if queued {
		if err := b.purge(ctx, a.e); err != nil {
			return unconfirmed(ctx, err)
		}
	}
	return cause
}
