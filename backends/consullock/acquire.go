package consullock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/driver"
)

// Acquire implements [driver.Backend].
func (b *Backend) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	if err := b.enter(ctx); err != nil {
		return driver.Lease{}, err
	}
	a := acquisition{b: b, ctx: ctx, req: &req, start: time.Now(), base: lockBase(b.opts.Prefix, req.Key)}
	var err error
	for n := range maxLooks {
		if n > 5 {
			sleep(ctx, backoff(n-5))
		}
		var lease driver.Lease
		var again bool
		if lease, again, err = a.look(); !again {
			a.leave(err)
			return lease, err
		}
	}
	err = fmt.Errorf("%w: consullock: key %q kept changing during the request", driver.ErrNotApplied, req.Key)
	if a.has() {
		err = fmt.Errorf("consullock: key %q kept changing during the request", req.Key)
	}
	a.leave(err)
	return driver.Lease{}, err
}

// acquisition is one call of Acquire.
type acquisition struct {
	b     *Backend
	ctx   context.Context
	req   *driver.Request
	base  string // of the lock's keys
	start time.Time
	e     *entry
}

// has says whether the owner may have something in the store.
func (a *acquisition) has() bool {
	a.b.mu.Lock()
	defer a.b.mu.Unlock()
	return a.e != nil && (a.e.create != 0 || len(a.e.unsure) > 0)
}

// leave forgets the entry if nothing is left of it.
func (a *acquisition) leave(err error) {
	if err == nil || a.e == nil {
		return
	}
	a.b.mu.Lock()
	defer a.b.mu.Unlock()
	if a.e.create == 0 && len(a.e.unsure) == 0 {
		a.b.forget(a.e)
	}
}

// enter finds the owner's entry, or makes it. It fails if the owner uses the key
// in another way.
func (a *acquisition) enter() error {
	b, req := a.b, a.req
	b.mu.Lock()
	defer b.mu.Unlock()
	e := b.entry(req.Key, req.Owner)
	if e != nil && (e.mode != req.Mode || e.limit != req.Limit) {
		if e.create != 0 || len(e.unsure) > 0 {
			return otherKind(req)
		}
		b.forget(e)
		e = nil
	}
	if e == nil {
		e = b.add(&entry{key: req.Key, owner: req.Owner, mode: req.Mode, limit: req.Limit, made: a.start})
	}
	e.ttl, e.asked, e.manager = max(e.ttl, req.TTL), a.start, req.Manager
	a.e = e
	return nil
}

func otherKind(req *driver.Request) error {
	return invalidf("owner holds or awaits key %q in another mode or with another limit", req.Key)
}

// look asks the store once. It says whether to look again.
func (a *acquisition) look() (driver.Lease, bool, error) {
	if err := a.enter(); err != nil {
		return driver.Lease{}, false, err
	}
	b := a.b
	b.mu.Lock()
	create, unsure, release := a.e.create, len(a.e.unsure) > 0, a.e.release
	b.mu.Unlock()
	switch {
	case release:
		// It may be deleted at any time, by a request that was not answered.
		err := b.withdraw(a.ctx, driver.Lease{Key: a.req.Key, Owner: a.req.Owner})
		if err != nil {
			err = unconfirmed(a.ctx, err)
		}
		return driver.Lease{}, err == nil, err
	case unsure:
		return a.recover()
	case create != 0:
		return a.lookAgain(create)
	}
	b.mu.Lock()
	l := b.lock(a.req.Key)
	busy, place := l.busy(time.Now()), l.placeBehind(a.req)
	b.mu.Unlock()
	if place != nil && a.req.Enqueue {
		return a.queueUp(place)
	}
	if busy && a.req.Enqueue {
		return a.enqueue()
	}
	if !busy {
		lease, free, err := a.takeFree()
		if free || err != nil {
			return lease, free && err == nil && lease.Token == 0, err
		}
	}
	st, err := b.readShared(a.ctx, a.req.Key)
	if err != nil {
		return driver.Lease{}, false, a.readFailed(err)
	}
	return a.join(st)
}

// readFailed is the error for a question, which had no effect, but on a ticket
// that may be there.
func (a *acquisition) readFailed(err error) error {
	if a.has() {
		return unconfirmed(a.ctx, err)
	}
	if certain(err) {
		return err
	}
	return fmt.Errorf("%w: %w", driver.ErrNotApplied, err)
}

// unconfirmed makes an error that says "had no effect" one that does not: the
// ticket is there.
func unconfirmed(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return fmt.Errorf("consullock: no response from Consul: %w", ctx.Err())
	case certain(err):
		plain := fmt.Errorf("consullock: could not confirm the queued request: %v", err)
		if errors.As(err, new(*net.OpError)) {
			return &driver.UnreachableError{Err: plain}
		}
		return plain
	}
	return err
}

// lookAgain looks at the ticket that the owner has, which needs no write.
func (a *acquisition) lookAgain(create uint64) (driver.Lease, bool, error) {
	b := a.b
	b.mu.Lock()
	place, known := b.placeOf(a.e)
	first := a.e.first && a.e.create == create && a.e.session != nil
	b.mu.Unlock()
	switch {
	case first:
		return a.confirm()
	case known && a.req.Enqueue:
		return driver.Lease{}, false, &place
	}
	st, err := b.readShared(a.ctx, a.req.Key)
	if err != nil {
		return driver.Lease{}, false, a.readFailed(err)
	}
	if i := find(st.list, a.req.Owner); i >= 0 && st.list[i].create == create {
		return a.decide(st, i)
	}
	// It was deleted, or its session has ended.
	b.mu.Lock()
	defer b.mu.Unlock()
	if a.e.create == create {
		b.drop(a.e)
	}
	return driver.Lease{}, true, nil
}

// recover finds out what became of a request that was not answered. What is still
// on its way comes too late for anything.
func (a *acquisition) recover() (driver.Lease, bool, error) {
	st, err := a.b.refence(a.ctx, a.e)
	if err != nil {
		return driver.Lease{}, false, unconfirmed(a.ctx, err)
	}
	if find(st.list, a.req.Owner) >= 0 {
		return a.join(st)
	}
	a.b.mu.Lock()
	defer a.b.mu.Unlock()
	a.b.drop(a.e)
	return driver.Lease{}, true, nil
}

// takeFree takes the lock if nobody has it or waits for it, and says whether that
// was so.
func (a *acquisition) takeFree() (driver.Lease, bool, error) {
	b, req := a.b, a.req
	s, err := b.session(a.ctx, class(req.TTL, b.opts.MinSessionTTL))
	if err != nil {
		return driver.Lease{}, false, err
	}
	name := a.base + lockName
	ops := []*api.KVTxnOp{
		b.fence(s),
		{Verb: api.KVCheckNotExists, Key: a.base + queueName},
		{Verb: api.KVCheckNotExists, Key: name},
		a.put(name, s),
		{Verb: api.KVGetTree, Key: a.base},
	}
	results, no, err := b.txn(a.ctx, ops)
	switch {
	case err != nil:
		return driver.Lease{}, false, a.failed(err, s)
	case no == nil && a.hasOtherRecords(results, name):
		// Somebody deleted the queue key, or wrote a record without it.
		alive, err := a.made(results, name, s)
		if alive {
			err = a.undo(time.Now())
		}
		return driver.Lease{}, err == nil, err
	case no == nil:
		return a.took(results, name, s)
	case strings.Contains(no.says, lockDelayed) && !req.Enqueue:
		return driver.Lease{}, false, &driver.HeldError{}
	case strings.Contains(no.says, lockDelayed):
		return driver.Lease{}, false, nil
	case no.op == 0 || no.op >= 3:
		if err := b.fenced(a.ctx, s); err != nil {
			return driver.Lease{}, false, err
		}
		return driver.Lease{}, true, nil
	}
	return driver.Lease{}, false, nil
}

// hasOtherRecords reports whether results show a record of the lock besides own.
func (a *acquisition) hasOtherRecords(results api.TxnResults, own string) bool {
	others := slices.DeleteFunc(pairs(results, a.base), func(kv *api.KVPair) bool { return kv.Key == own })
	st, err := parseState(a.base, others)
	return err != nil || len(st.list) > 0
}

// fence makes sure that a request does not come behind the withdrawal of its
// owner, and that the session is alive. The mutex is not held.
func (b *Backend) fence(s *session) *api.KVTxnOp {
	b.mu.Lock()
	defer b.mu.Unlock()
	return &api.KVTxnOp{Verb: api.KVCheckIndex, Key: s.name, Index: s.fence}
}

// put makes a ticket.
func (a *acquisition) put(name string, s *session) *api.KVTxnOp {
	return a.b.putOp(a.e, name, s)
}

func (b *Backend) putOp(e *entry, name string, s *session) *api.KVTxnOp {
	b.mu.Lock()
	v := value{ttl: e.ttl, made: e.made, owner: e.owner, manager: e.manager}
	b.mu.Unlock()
	return &api.KVTxnOp{Verb: api.KVLock, Key: name, Flags: flagsOf(e.mode, e.limit), Session: s.id, Value: []byte(v.String())}
}

// failed notes that the ticket may be there, or may still come, if the error does
// not say that it will not.
func (a *acquisition) failed(err error, s *session) error {
	a.b.mu.Lock()
	defer a.b.mu.Unlock()
	if !certain(err) {
		a.e.doubt(s)
	}
	return err
}

// doubt notes that a request in the name of a session may still come into effect. The
// mutex is held.
func (e *entry) doubt(s *session) {
	if s.ended {
		return
	}
	if e.unsure == nil {
		e.unsure = make(map[*session]uint64)
	}
	e.unsure[s] = s.fence
}

// took notes that the lock was free and has been taken.
func (a *acquisition) took(results api.TxnResults, name string, s *session) (driver.Lease, bool, error) {
	alive, err := a.made(results, name, s)
	if !alive {
		return driver.Lease{}, err == nil, err
	}
	lease, again, err := a.confirm()
	if again {
		return driver.Lease{}, true, nil
	}
	return lease, true, err
}

// made takes note of the ticket that a transaction has made. It returns false if that
// has come to its end meanwhile, with its session, or if the server hides it.
func (a *acquisition) made(results api.TxnResults, name string, s *session) (bool, error) {
	b, e := a.b, a.e
	kvs := pairs(results, name)
	if len(kvs) == 0 {
		return false, a.failed(unconfirmed(a.ctx, b.hidden()), s)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if s.ended {
		return false, nil
	}
	if b.entry(e.key, e.owner) == nil {
		b.add(e) // it was withdrawn meanwhile, and will be again
	}
	b.found(e, &ticket{name: name, create: kvs[0].CreateIndex, mod: kvs[0].ModifyIndex, session: s.id})
	return true, nil
}

// join looks for the owner's ticket among those of the lock, and makes one if
// there is none and one can be had.
func (a *acquisition) join(st state) (driver.Lease, bool, error) {
	b, req, e := a.b, a.req, a.e
	if i := find(st.list, req.Owner); i >= 0 {
		// It is there since a call that was not answered, or made by another
		// client.
		t := st.list[i]
		if t.mode != req.Mode || t.limit != req.Limit {
			return driver.Lease{}, false, otherKind(req)
		}
		b.mu.Lock()
		b.found(e, &t)
		b.mu.Unlock()
		return a.decide(st, i)
	}
	if err := checkFormat(st.list); err != nil {
		return driver.Lease{}, false, err
	}
	if len(st.list) > 0 && st.list[0].limit != req.Limit {
		return driver.Lease{}, false, &driver.LimitError{Key: req.Key, Want: req.Limit, Have: st.list[0].limit}
	}
	if req.Enqueue {
		return a.enqueue()
	}
	return a.try(st)
}

// try takes the lock if it may be held together with all that there is, and if
// nothing has been added to that meanwhile.
func (a *acquisition) try(st state) (driver.Lease, bool, error) {
	b, req := a.b, a.req
	probe := append(slices.Clip(st.list), ticket{owner: req.Owner, mode: req.Mode, limit: req.Limit})
	if !holds(probe, len(st.list)) {
		return driver.Lease{}, false, &driver.HeldError{Holder: st.list[0].owner, Token: int64(st.list[0].create)}
	}
	s, err := b.session(a.ctx, class(req.TTL, b.opts.MinSessionTTL))
	if err != nil {
		return driver.Lease{}, false, err
	}
	name := a.base + waitSection + escape(req.Owner)
	ops := []*api.KVTxnOp{
		b.fence(s),
		{Verb: api.KVCAS, Key: a.base + queueName, Index: st.queue, Value: stamp()},
		{Verb: api.KVCheckNotExists, Key: name},
		{Verb: api.KVCheckNotExists, Key: a.base + lockName},
		a.put(name, s),
	}
	if st.lock != 0 {
		ops[3] = &api.KVTxnOp{Verb: api.KVCheckIndex, Key: a.base + lockName, Index: st.lock}
	}
	results, no, err := b.txn(a.ctx, ops)
	switch {
	case err != nil:
		return driver.Lease{}, false, a.failed(err, s)
	case no == nil:
		lease, _, err := a.took(results, name, s)
		return lease, err == nil && lease.Token == 0, err
	case no.op == 0 || no.op == len(ops)-1:
		if err := b.fenced(a.ctx, s); err != nil {
			return driver.Lease{}, false, err
		}
	}
	return driver.Lease{}, true, nil
}

// ticket makes a ticket behind all others. Without results it has not been made.
func (a *acquisition) ticket(name string, more ...*api.KVTxnOp) (api.TxnResults, *session, driver.Lease, bool, error) {
	b, req := a.b, a.req
	s, err := b.session(a.ctx, class(min(req.TTL, b.opts.WaiterTTL), b.opts.MinSessionTTL))
	if err != nil {
		return nil, nil, driver.Lease{}, false, err
	}
	ops := append([]*api.KVTxnOp{
		b.fence(s),
		{Verb: api.KVCheckNotExists, Key: name},
		{Verb: api.KVSet, Key: a.base + queueName, Value: stamp()},
		a.put(name, s),
	}, more...)
	results, no, err := b.txn(a.ctx, ops)
	switch {
	case err != nil:
		return nil, nil, driver.Lease{}, false, a.failed(err, s)
	case no != nil && strings.Contains(no.says, lockDelayed):
		// The owner's previous ticket had this name, and its session was invalidated.
		return nil, nil, driver.Lease{}, false, &driver.HeldError{}
	case no != nil && no.op == 1:
		// It is there, since a call by another client.
		st, err := b.read(a.ctx, req.Key)
		if err != nil {
			return nil, nil, driver.Lease{}, false, a.readFailed(err)
		}
		if find(st.list, req.Owner) < 0 {
			return nil, nil, driver.Lease{}, true, nil
		}
		lease, again, err := a.join(st)
		return nil, nil, lease, again, err
	case no != nil:
		err := b.fenced(a.ctx, s)
		return nil, nil, driver.Lease{}, err == nil, err
	}
	return results, s, driver.Lease{}, false, nil
}

// queueUp makes a ticket behind all others, of which a watch tells who they are.
func (a *acquisition) queueUp(place *driver.HeldError) (driver.Lease, bool, error) {
	b := a.b
	name := a.base + waitSection + escape(a.req.Owner)
	results, s, lease, again, err := a.ticket(name)
	if results == nil {
		return lease, again, err
	}
	if alive, err := a.made(results, name, s); !alive {
		return driver.Lease{}, err == nil, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	place.Ticket = int64(a.e.create)
	a.e.place = *place
	l := b.lock(a.e.key)
	l.hot = time.Now()
	b.watch(l)
	return driver.Lease{}, false, place
}

// hidden is the error if the server does not show what it has just written.
func (b *Backend) hidden() error {
	return problem(ProblemPermission, nil, "the token cannot read the keys it writes; it needs %s", rules(b.opts.Prefix))
}

// enqueue makes a ticket behind all others, and sees who they are.
func (a *acquisition) enqueue() (driver.Lease, bool, error) {
	b, req := a.b, a.req
	name := a.base + waitSection + escape(req.Owner)
	results, s, lease, again, err := a.ticket(name, &api.KVTxnOp{Verb: api.KVGetTree, Key: a.base})
	if results == nil {
		return lease, again, err
	}
	if alive, err := a.made(results, name, s); !alive {
		return driver.Lease{}, err == nil, err
	}
	st, err := parseState(a.base, pairs(results[min(3, len(results)):], a.base))
	last := len(st.list) - 1
	if err == nil && (last < 0 || st.list[last].name != name) {
		err = b.hidden()
	}
	if err == nil {
		err = checkFormat(st.list)
	}
	if err == nil {
		// Mostly that was looked at before, but somebody may have come meanwhile.
		switch t := st.list[find(st.list, req.Owner)]; {
		case t.name != name && (t.mode != req.Mode || t.limit != req.Limit):
			err = otherKind(req)
		case t.name != name:
			// The owner has another one already.
		case st.list[0].limit != req.Limit:
			err = &driver.LimitError{Key: req.Key, Want: req.Limit, Have: st.list[0].limit}
		default:
			st.index = t.create
			return a.decide(st, last)
		}
	}
	if undone := a.undo(time.Time{}); undone != nil {
		return driver.Lease{}, false, undone
	}
	return driver.Lease{}, err == nil, err
}

// undo gives up a ticket that should not have been made. If that is not confirmed, the
// ticket may still be there; then the owner's next request gives it up first. When the
// lock was last seen in use decides how it is asked for again.
func (a *acquisition) undo(hot time.Time) error {
	b, e := a.b, a.e
	b.mu.Lock()
	b.lock(e.key).hot = hot
	lease := driver.Lease{Key: e.key, Owner: e.owner, Token: int64(e.create)}
	b.mu.Unlock()
	if err := b.delete(a.ctx, &lease); err != nil && !errors.Is(err, driver.ErrLost) {
		return unconfirmed(a.ctx, err)
	}
	return nil
}

// decide says whether the owner's ticket, at a place of the list, holds the lock.
func (a *acquisition) decide(st state, i int) (driver.Lease, bool, error) {
	b, e := a.b, a.e
	own := st.list[i]
	if err := checkFormat(st.list[:i]); err != nil {
		return driver.Lease{}, false, cmp.Or(a.undo(time.Time{}), err)
	}
	b.mu.Lock()
	if e.create != own.create {
		b.mu.Unlock()
		return driver.Lease{}, true, nil
	}
	b.found(e, &own)
	if holds(st.list, i) {
		b.mu.Unlock()
		return a.confirm()
	}
	defer b.mu.Unlock()
	held := placeAt(st.list, i)
	if p := &e.place; p.Ticket != held.Ticket || p.Position > held.Position {
		e.place = held // or the watch has seen more
	}
	l := b.lock(e.key)
	l.hot = time.Now()
	b.watch(l)
	if l.stop != nil && st.index > l.index {
		l.list, l.index = st.list, st.index
	}
	return driver.Lease{}, false, &held
}

// placeAt describes the place of a ticket that does not hold the lock.
func placeAt(list []ticket, i int) driver.HeldError {
	return driver.HeldError{
		Holder: list[0].owner, Token: int64(list[0].create), Position: max(i-holders(list)+1, 1), Ticket: int64(list[i].create),
	}
}

// confirm puts a ticket that holds the lock on a session that is long enough.
func (a *acquisition) confirm() (driver.Lease, bool, error) {
	b, req, e := a.b, a.req, a.e
	b.mu.Lock()
	s, create := e.session, e.create
	fits := good(s, req.TTL)
	old := fits && s.lacks(a.start, req.TTL) > req.TTL/10
	b.mu.Unlock()
	if !fits {
		moved, err := b.move(a.ctx, e, create)
		if err != nil {
			return driver.Lease{}, false, unconfirmed(a.ctx, err)
		}
		if !moved {
			return driver.Lease{}, true, nil
		}
	} else if old {
		b.fresh(a.ctx, s)
	}
	b.mu.Lock()
	s = e.session
	early := e.delayed() && !e.claimed
	b.mu.Unlock()
	if early {
		claimed, again, err := a.claim(s)
		switch {
		case err != nil || again:
			return driver.Lease{}, again, err
		case !claimed && !req.Enqueue:
			if err := a.undo(time.Time{}); err != nil {
				return driver.Lease{}, false, err
			}
			return driver.Lease{}, false, &driver.HeldError{}
		case !claimed:
			return driver.Lease{}, false, &driver.HeldError{Position: 1, Ticket: int64(create)}
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	s = e.session
	if create == 0 || e.create != create || s == nil || s.ended {
		return driver.Lease{}, true, nil
	}
	e.granted, e.first = true, false
	nudge(s.granted)
	return b.leaseOf(e, req.TTL, a.start), false, nil
}

// leaseOf is the grant of an entry, counted from a moment. The mutex is held.
func (b *Backend) leaseOf(e *entry, ttl time.Duration, from time.Time) driver.Lease {
	return driver.Lease{
		Key: e.key, Owner: e.owner, Token: int64(e.create), TTL: ttl, Mode: e.mode, Age: e.session.lacks(from, ttl),
	}
}
