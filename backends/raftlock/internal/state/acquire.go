package state

import (
	"fmt"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
)

func (m *Machine) applyAcquisition(op *Op) Result {
	reqs := op.Requests
	if op.Kind != AcquireAll {
		reqs = []driver.Request{op.Request}
	}
	keys := make([]*keyState, len(reqs))
	for i, req := range reqs {
		if err := m.checkTTL(req.TTL); err != nil {
			return Result{Err: err}
		}
		keys[i] = m.openKey(req.Key)
		defer m.closeKey(keys[i])
		if m.owners[ownerKey{keys[i], req.Owner}] == nil && m.ended.find(req.Key, req.Owner).number > op.After {
			return Result{EndedAt: m.endings}
		}
	}
	switch op.Kind {
	case AcquireAll:
		return m.acquireAll(keys, op)
	case Resize:
		if err := m.resize(keys[0], op); err != nil {
			return Result{Err: err}
		}
	}
	lease, err := m.acquire(keys[0], &op.Request, op.TicketLife)
	if err != nil {
		return Result{Err: err}
	}
	return Result{Leases: []driver.Lease{lease}}
}

func (m *Machine) acquire(k *keyState, req *driver.Request, life time.Duration) (driver.Lease, error) {
	r := m.owners[ownerKey{k, req.Owner}]
	limit, err := k.effectiveLimit(r, req)
	if err != nil {
		return driver.Lease{}, err
	}
	isNew := r == nil
	switch {
	case isNew:
		m.ticket++
		r = &record{
			key: k, owner: req.Owner, manager: req.Manager, party: req.Party, id: m.ticket, status: waiting,
			mode: req.Mode, limit: limit, ttl: req.TTL, life: life, since: m.now, expires: m.now + life,
		}
		m.insert(r)
	case r.status == granted:
		m.renew(r, req.TTL)
	case req.Enqueue:
		m.refresh(r, req, limit, life)
	}
	if m.serve(k, r); r.status == granted {
		return r.lease(), nil
	}
	if isNew {
		if err := m.checkNewTicket(r, req.Enqueue); err != nil {
			m.remove(r)
			return driver.Lease{}, err
		}
	}
	return driver.Lease{}, m.refuseWaiter(r, req.Enqueue)
}

// effectiveLimit returns the limit under which a request is served, or why it
// conflicts with the use of the key. own is the owner's record, or nil.
func (k *keyState) effectiveLimit(own *record, req *driver.Request) (int, error) {
	// A resize changes the limit of owners that go on naming the old one.
	compatible := own != nil && (own.limit > 1) == (req.Limit > 1)
	if own != nil && own.status == granted {
		if !compatible || own.mode != req.Mode {
			return 0, invalidf("owner holds key %q in another mode or with another limit", k.name)
		}
		return own.limit, nil
	}
	limit, inForce := req.Limit, k.limit(own)
	if compatible && inForce != limit {
		limit = own.limit
	}
	if inForce != 0 && inForce != limit {
		return 0, &driver.LimitError{Key: k.name, Want: req.Limit, Have: inForce}
	}
	return limit, nil
}

func (m *Machine) refresh(t *record, req *driver.Request, limit int, life time.Duration) {
	if t.status != waiting || t.mode != req.Mode || t.party != req.Party {
		m.remove(t)
		t.status, t.mode, t.party = waiting, req.Mode, req.Party
		m.insert(t)
	}
	t.limit, t.ttl, t.manager, t.life = limit, req.TTL, req.Manager, life
	m.reschedule(t, m.now+life)
}

// checkNewTicket returns why a new ticket that was not granted cannot stay in
// the queue, or nil.
func (m *Machine) checkNewTicket(t *record, enqueue bool) error {
	switch k := t.key; {
	case k.admits(k.queue[0]): // so serve stopped for lack of room
		return m.checkRoom(1)
	case !enqueue:
		return m.heldError(k)
	}
	return m.checkWaiters(0)
}

// refuseWaiter returns the response for an owner whose ticket was not granted.
func (m *Machine) refuseWaiter(t *record, refreshed bool) error {
	if refreshed {
		if cycle := m.findCycle(t); cycle != nil {
			m.remove(t)
			m.serve(t.key, nil)
			return &driver.DeadlockError{Circle: cycle}
		}
	}
	held := m.heldError(t.key)
	held.Ticket, held.Position = t.id, t.key.queue.rank(t, byID)
	if t.status == waiting {
		held.Position++
	}
	return held
}

func (m *Machine) heldError(k *keyState) *driver.HeldError {
	if len(k.holders) == 0 {
		return &driver.HeldError{}
	}
	return &driver.HeldError{Holder: k.holders[0].owner, Token: k.holders[0].id, Remaining: k.expiries[0].expires - m.now}
}

// serve grants the key to the head of the queue while it can. The caller's
// ticket gets its whole TTL. Any other grant ends with its ticket unless its
// owner confirms it, so a dead waiter costs no more than its ticket did.
func (m *Machine) serve(k *keyState, caller *record) {
	for len(k.queue) > 0 && k.admits(k.queue[0]) && m.checkRoom(1) == nil {
		r := k.queue[0]
		m.remove(r)
		ticket, lapses := r.id, r.expires
		m.token++
		r.status, r.id, r.since, r.expires = granted, m.token, m.now, m.now+r.ttl
		if r != caller {
			r.expires = min(r.expires, lapses)
			m.notify(r, driver.Event{Kind: driver.EventGrant, Ticket: ticket})
		}
		m.insert(r)
	}
}

func (m *Machine) notify(r *record, e driver.Event) {
	if r.manager != "" {
		e.Lease = r.lease()
		m.events = append(m.events, Event{Manager: r.manager, Event: e})
	}
}

// resize replaces the limit of the key if the step is entitled to.
func (m *Machine) resize(k *keyState, op *Op) error {
	if m.owners[ownerKey{k, op.Owner}] != nil || k.limit(nil) != op.From {
		return nil
	}
	// A refusal for lack of room promises that nothing changed, so it comes first.
	admitted := min(max(op.Limit-len(k.holders), 0), len(k.queue)+1)
	if err := m.checkRoom(admitted); err != nil {
		return err
	}
	if admitted <= len(k.queue) {
		if err := m.checkWaiters(1 - admitted); err != nil {
			return err
		}
	}
	for _, r := range slices.Concat(k.holders, k.queue, k.lapsed) {
		if r.limit == op.From {
			r.limit = op.Limit
		}
	}
	return nil
}

func (m *Machine) acquireAll(keys []*keyState, op *Op) Result {
	for _, k := range keys {
		m.serve(k, nil)
	}
	if err := m.checkAllFree(keys, op.Requests); err != nil {
		return Result{Err: err}
	}
	leases := make([]driver.Lease, len(keys))
	for i, req := range op.Requests {
		req.Enqueue = true // revives a lapsed ticket of the owner
		var err error
		if leases[i], err = m.acquire(keys[i], &req, op.TicketLife); err != nil {
			return Result{Err: fmt.Errorf("free key %q was not granted: %v", req.Key, err)}
		}
	}
	return Result{Leases: leases}
}

func (m *Machine) checkAllFree(keys []*keyState, reqs []driver.Request) error {
	needed := 0
	for i, k := range keys {
		own := m.owners[ownerKey{k, reqs[i].Owner}]
		if _, err := k.effectiveLimit(own, &reqs[i]); err != nil {
			return err
		}
		if own != nil && own.status == granted {
			continue
		}
		if len(k.holders)+len(k.queue) > 0 {
			held := m.heldError(k)
			held.Key = k.name
			return held
		}
		needed++
	}
	return m.checkRoom(needed)
}
