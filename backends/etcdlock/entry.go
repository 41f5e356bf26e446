package etcdlock

import (
	"slices"
	"strconv"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/events"
	"github.com/go-dlm/dlm/internal/backend/sessionpool"
	"github.com/go-dlm/dlm/internal/backend/tickets"
)

// All functions in this file are called with Backend.mu held.

type (
	entryID   struct{ key, owner string }
	ownedName struct{ name, owner string }
)

// entry is the backend's record of one ticket. Its states follow in one order:
// requested, stored (rev is set), granted, dropped. An owner's next ticket gets a
// new entry, so a late response can affect only the ticket that it was about.
type entry struct {
	// These fields are constant. Backend.mu guards the others.
	entryID
	tickets.Kind
	name string // of the key in etcd
	slot int    // noSlot if another entry chose the name
	made time.Time

	manager   string
	ttl       time.Duration
	requested time.Time // start of the last Acquire

	rev     int64            // create revision, which is also the token
	mod     int64            // revision of the last known write
	stored  time.Time        // when rev became known
	leaseID clientv3.LeaseID // at that write; it may be another backend's
	lease   sessionpool.Member[leaseState, *entry]
	pending sessionpool.Pending[leaseState, *entry] // requests that may still create the ticket

	granted, releasing, dropped bool
	detached                    bool // the ticket may have a lease of its own; see Detach

	pins      int  // calls that may write under the name
	orphaned  bool // the ticket may exist although the entry is dropped
	nameTaken bool // another owner's ticket has the name

	tracked *trackedLock
	polled  time.Time // when its position was last read from the server
}

// mayExist reports whether the ticket is stored or may still be created.
func (e *entry) mayExist() bool { return e.rev != 0 || e.pending.Any() }

// grant describes a granted ticket, with its age at the given time.
func (e *entry) grant(at time.Time) driver.Lease {
	ttl, age := e.lease.Term(at)
	return driver.Lease{Key: e.key, Owner: e.owner, Token: e.rev, TTL: ttl, Mode: e.Mode, Age: age}
}

func (e *entry) put(ttl time.Duration, s *session) clientv3.Op {
	return clientv3.OpPut(e.name, value{e.owner, ttl, e.made}.String(), clientv3.WithLease(s.Data.id))
}

func (b *Backend) add(e *entry) *entry {
	b.entries[e.entryID], e.lease.Ticket = e, e
	return e
}

// newEntry adds an entry under a free name.
func (b *Backend) newEntry(id entryID, kind tickets.Kind) *entry {
	slot := b.takeSlot(id.key)
	name := ticketName(b.opts.Prefix, id.key, kind.Limit, kind.Mode, b.name+"."+strconv.Itoa(slot))
	return b.add(&entry{entryID: id, Kind: kind, name: name, slot: slot, made: time.Now()})
}

// adopt returns the entry of a ticket that was read at a revision. Another backend
// created it, or a request whose response was lost. adopt returns nil if the read
// is out of date, or if this backend is about to delete the ticket.
func (b *Backend) adopt(t ticket, readAt int64) *entry {
	id := entryID{t.key, t.owner}
	e := b.entries[id]
	if readAt < b.purgedAt || e != nil && e.rev > readAt {
		return nil
	}
	if e != nil && (e.name != t.name || e.rev != 0 && e.rev != t.rev) {
		b.drop(e)
		e = nil
	}
	if b.dropping[ownedName{t.name, t.owner}] > 0 {
		return nil
	}
	if e == nil {
		e = b.add(&entry{entryID: id, Kind: t.Kind, name: t.name, slot: noSlot, made: t.made})
	}
	b.observe(e, t.rev, t.mod, t.lease)
	if e.mod == t.mod && slices.Contains(b.lostLeases, t.lease) {
		b.discard(e) // its loss has been reported, which is final
		return nil
	}
	return e
}

// observe records a write of the ticket, unless a later one is known. Moves in
// flight compare an earlier write, so none of them can apply any more.
func (b *Backend) observe(e *entry, rev, mod int64, lease clientv3.LeaseID) {
	if e.rev == 0 {
		e.rev, e.stored = rev, time.Now()
	}
	if mod > e.mod && !e.dropped {
		e.mod, e.leaseID = mod, lease
		e.lease.Attach(b.sessions.Lookup(sessionID(lease)))
	}
}

// lose drops a stored ticket that is gone, and notifies its manager. The manager
// may not have received the grant yet, so it gets both events.
func (b *Backend) lose(e *entry, reason driver.LostReason) {
	if e.dropped {
		return
	}
	b.drop(e)
	b.notifyLoss(e.manager, events.Lost(e.key, e.owner, e.rev, reason))
	if l := b.listeners[e.manager]; l != nil {
		l.notify(events.Wake(e.key, e.owner))
	}
}

// discard drops an entry and deletes its ticket in the background. The entry must
// be pinned or not yet dropped.
func (b *Backend) discard(e *entry) {
	e.orphaned = e.orphaned || e.rev != 0
	b.drop(e)
}

// drop removes an entry whose ticket is gone.
func (b *Backend) drop(e *entry) {
	if e.dropped {
		return
	}
	e.dropped = true
	e.orphaned = e.orphaned || e.lease.Moving() // it may survive on another lease
	e.lease.Attach(nil)
	e.untrack()
	delete(b.entries, e.entryID)
	b.dropping[ownedName{e.name, e.owner}]++
	b.settle(e)
}

func (b *Backend) unpin(e *entry) {
	if e != nil {
		e.pins--
		b.settle(e)
	}
}

// settle disposes of an entry that is no longer needed. Its name stays reserved
// until nothing of the entry is, or can still be, stored under it.
func (b *Backend) settle(e *entry) {
	switch {
	case e.pins > 0, !e.dropped && e.mayExist():
	case !e.dropped:
		b.drop(e)
	case e.orphaned || e.pending.Any():
		b.tasks.Go(func() { b.purgeInBackground(e) })
	default:
		b.freeName(e)
	}
}

// verify takes the result of reading a stored ticket's name, and reports whether
// the ticket exists.
func (b *Backend) verify(e *entry, kvs []*mvccpb.KeyValue) bool {
	if e.dropped || len(kvs) == 0 || kvs[0].CreateRevision != e.rev {
		return false
	}
	b.observe(e, e.rev, kvs[0].ModRevision, clientv3.LeaseID(kvs[0].Lease))
	return true
}
