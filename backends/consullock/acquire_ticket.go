package consullock

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/hashicorp/consul/api"
)

// createTicket gives the owner a ticket, or refuses the request. It returns true
// if the write itself proves that the ticket holds the lock.
func (a *acquisition) createTicket(ctx context.Context) (holds bool, err error) {
	if !a.mustRead {
		a.mustRead = true
		return a.createWithoutRead(ctx)
	}
	snap, err := a.readAll(ctx)
	if err != nil || a.ticket != nil {
		return false, err
	}
	switch err := a.checkAhead(snap.queue); {
	case err != nil:
		return false, err
	case len(snap.queue) == 0:
		return a.createFirst(ctx, &snap)
	case a.req.Enqueue || snap.admits(a.kind):
		return a.createLast(ctx, &snap)
	}
	return false, a.refuse(ctx, snap)
}

// createWithoutRead guesses the lock's state from recent requests. A wrong guess
// fails the write's conditions, or is corrected by the read that follows it.
func (a *acquisition) createWithoutRead(ctx context.Context) (holds bool, err error) {
	a.b.mu.Lock()
	snap, contended := a.lock.recent(), a.lock.contended()
	a.b.mu.Unlock()
	reusable := len(snap.queue) >= longQueue && a.checkAhead(snap.queue) == nil
	switch {
	case reusable && (a.req.Enqueue || snap.admits(a.kind)):
		return a.createLast(ctx, &snap)
	case reusable && a.kind == mutex:
		head := snap.queue[0]
		if versions, err := a.b.readVersions(ctx, a.b.slots, snap.queue[:1]); versions[head] == 0 {
			return false, cmp.Or(err, errChanged)
		}
		return false, a.refuse(ctx, snap)
	case !contended:
		return a.createFirst(ctx, nil)
	case a.req.Enqueue:
		return a.createLast(ctx, nil)
	}
	return false, errChanged
}

// createFirst creates the ticket of a free lock. snap is nil if the lock was not read.
func (a *acquisition) createFirst(ctx context.Context, snap *snapshot) (holds bool, err error) {
	s, err := a.b.session(ctx, a.req.TTL)
	if err != nil {
		return false, err
	}
	if s.Data.onAgentNode {
		return a.createLast(ctx, snap) // older releases fail on an orphan named lock
	}
	base, t := a.lock.base, a.newTicket(lockName, s)
	// With index 0, this requires that there is no marker.
	deleteMarker := api.KVTxnOp{Verb: api.KVDeleteCAS, Key: base + markerName}
	if snap != nil {
		deleteMarker.Index = snap.marker
	}
	kvs, err := a.writeTicket(ctx, s, t,
		deleteMarker, api.KVTxnOp{Verb: api.KVCheckNotExists, Key: t.name}, t.lockOp(), api.KVTxnOp{Verb: api.KVGetTree, Key: base})
	switch {
	case errors.Is(err, errLockDelay) && a.req.Enqueue:
		return a.createLast(ctx, snap)
	case errors.Is(err, errLockDelay):
		return false, a.refuse(ctx, snapshot{})
	}
	// There can be other tickets if an operator has deleted the marker.
	return err == nil && !slices.ContainsFunc(kvs, func(kv *api.KVPair) bool { return kv.Key != t.name }), err
}

// createLast creates a ticket at the tail. snap is nil if the lock was not read.
// A request that does not wait needs a snapshot that admits it.
func (a *acquisition) createLast(ctx context.Context, snap *snapshot) (holds bool, err error) {
	admitted, ttl := snap != nil && snap.admits(a.kind), a.req.TTL
	if !admitted {
		if !a.req.Enqueue {
			return false, errChanged
		}
		ttl = min(ttl, a.b.opts.WaiterTTL)
	}
	s, err := a.b.session(ctx, ttl)
	if err != nil {
		return false, err
	}
	t := a.newTicket(waitSection+codec.Escape(a.owner), s)
	kvs, err := a.writeTicket(ctx, s, t, append(a.markerOps(snap), api.KVTxnOp{Verb: api.KVCheckNotExists, Key: t.name}, t.lockOp())...)
	switch {
	case errors.Is(err, errLockDelay):
		return false, a.refuse(ctx, snapshot{}) // the owner's previous ticket lost its session
	case err != nil:
		return false, err
	}
	// The first result is the previous marker, if there was one.
	follows := func(s snapshot) bool {
		return kvs[0].Key == a.lock.base+markerName && kvs[0].ModifyIndex == s.marker && s.marker < a.ticket.create
	}
	a.b.mu.Lock()
	defer a.b.mu.Unlock()
	if follows(a.lock.snapshot) {
		a.lock.snapshot = a.lock.snapshot.with(a.ticket)
	}
	return admitted && (!a.req.Enqueue || follows(*snap)), nil
}

// markerOps rewrite the marker. For a request that does not wait, they fail if a
// ticket was added after the snapshot.
func (a *acquisition) markerOps(snap *snapshot) []api.KVTxnOp {
	first := api.KVTxnOp{Verb: api.KVGetTree, Key: a.lock.base + markerName}
	rewrite := api.KVTxnOp{Verb: api.KVSet, Key: first.Key, Value: nonce()}
	if a.req.Enqueue {
		return []api.KVTxnOp{first, rewrite}
	}
	rewrite.Verb, rewrite.Index = api.KVCAS, snap.marker
	if snap.marker == 0 {
		// Without a marker, the ticket named lock can be replaced.
		first = api.KVTxnOp{Verb: api.KVCheckNotExists, Key: a.lock.base + lockName}
		if i := slices.IndexFunc(snap.queue, func(t *ticket) bool { return t.name == first.Key }); i >= 0 {
			first = snap.queue[i].checkOp()
		}
	}
	return []api.KVTxnOp{first, rewrite}
}

func (a *acquisition) newTicket(name string, s *session) ticket {
	return ticket{
		Kind: a.kind, name: a.lock.base + name, session: s.ID,
		value: value{ttl: a.req.TTL, created: a.start, owner: a.owner, manager: a.req.Manager},
	}
}
