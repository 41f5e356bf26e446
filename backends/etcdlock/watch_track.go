package etcdlock

import (
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/events"
	"github.com/go-dlm/dlm/internal/backend/tickets"
)

const (
	// trackAfter is how long a lock is held before it is tracked, so that brief
	// locks cost no watch.
	trackAfter = 400 * time.Millisecond
	// A watch takes two goroutines. Held locks beyond maxWatched are polled instead,
	// and those beyond maxTracked learn of a forced release at their next renewal.
	// A lock with waiters is always watched.
	maxWatched   = 16
	maxTracked   = 1000
	pollInterval = 700 * time.Millisecond
	// linger is how long an unused watch is kept for the next waiter.
	linger = time.Second
	// A waiter behind the first positions polls the local queue, and the server only
	// once in maxCacheAge. That poll repairs lost events.
	frontPositions = 3
	maxCacheAge    = 30 * time.Second
)

// trackedLock follows one lock's queue for a manager's waiters and holders. All
// functions in this file are called with Backend.mu held.
type trackedLock struct {
	queue
	l        *listener
	key      string
	entries  map[int64]*entry // by create revision
	cancel   func()           // of the watch; nil if the lock is polled
	watching bool             // the server has confirmed the watch
	lastUsed time.Time
}

type newGrant struct {
	e  *entry
	at time.Time
}

// track adds an entry that has a ticket to its lock's trackedLock.
func (l *listener) track(e *entry) *trackedLock {
	e.untrack()
	t := l.locks[e.key]
	if t == nil {
		t = &trackedLock{l: l, key: e.key, entries: make(map[int64]*entry)}
		l.locks[e.key] = t
	}
	t.entries[e.rev], e.tracked = e, t
	t.lastUsed = time.Now()
	t.invalidate(e.rev)
	return t
}

// untrack stops notifications for an entry.
func (e *entry) untrack() {
	if t := e.tracked; t != nil {
		delete(t.entries, e.rev)
		t.lastUsed, e.tracked = time.Now(), nil
	}
}

// trackWaiter arranges for a waiter to be notified of its grant. The list was read
// at revision rev, and ends with the waiter's ticket.
func (b *Backend) trackWaiter(e *entry, list []ticket, rev int64) {
	l := b.listeners[e.manager]
	if l == nil || e.releasing {
		e.untrack()
		return
	}
	t := l.track(e)
	t.startWatch()
	t.loadSnapshot(list, e.rev)
	if i, ok := t.index(e.rev); ok && i >= len(list) {
		t.invalidate(rev) // the watch is behind, or has lost an event
	}
	t.dropIfDeleted(e)
	t.advance()
}

// trackLater arranges for a holder to be notified if its ticket is deleted.
func (b *Backend) trackLater(e *entry) {
	if l := b.listeners[e.manager]; l != nil && e.tracked == nil {
		l.newGrants = append(l.newGrants, newGrant{e, time.Now()})
	}
}

// trackGrants tracks the locks that have been held for trackAfter.
func (l *listener) trackGrants(now time.Time) {
	for len(l.newGrants) > 0 && now.Sub(l.newGrants[0].at) >= trackAfter {
		e := l.newGrants[0].e
		l.newGrants[0], l.newGrants = newGrant{}, l.newGrants[1:]
		if e.dropped || e.releasing || e.tracked != nil || len(l.locks) >= maxTracked {
			continue
		}
		t := l.track(e)
		if len(l.locks) <= maxWatched {
			t.startWatch()
		}
		t.dropIfDeleted(e)
		t.advance()
	}
}

// sweep discards unused locks, enforces the limits on held locks, and polls
// those without a watch.
func (l *listener) sweep(now time.Time) {
	if now.Sub(l.lastPoll) < pollInterval {
		return
	}
	l.lastPoll = now
	watched := 0
	for key, t := range l.locks {
		idle := now.Sub(t.lastUsed) > linger && !t.hasWaiters()
		switch {
		case idle && (len(t.entries) == 0 || len(l.locks) > maxTracked):
			t.discard()
			delete(l.locks, key)
		case t.cancel == nil && len(t.entries) > 0:
			l.requestReload(t)
		case idle:
			if watched++; watched > maxWatched {
				t.stopWatch()
			}
		}
	}
}

func (t *trackedLock) discard() {
	t.stopWatch()
	for _, e := range t.entries {
		e.untrack()
	}
}

func (t *trackedLock) stopWatch() {
	if t.cancel != nil {
		t.cancel()
		t.cancel, t.watching = nil, false
	}
}

func (t *trackedLock) startWatch() {
	if t.cancel == nil {
		prefix := t.l.b.opts.Prefix
		t.cancel = t.l.watch(lockBase(prefix, t.key), lockEnd(prefix, t.key), t.handle)
	}
}

// handle applies all events of a response before it grants anything: a waiter's
// ticket may have been deleted together with the holder's.
func (t *trackedLock) handle(r *clientv3.WatchResponse) {
	if r.Created {
		t.watching = true
		t.invalidate(r.Header.GetRevision())
	}
	for _, event := range r.Events {
		if e := t.entries[t.apply(event)]; e != nil {
			t.dropIfDeleted(e)
		}
	}
	t.advance()
}

func (t *trackedLock) loadSnapshot(list []ticket, upTo int64) {
	if t.load(list, upTo) {
		for _, e := range t.entries {
			t.dropIfDeleted(e)
		}
	}
}

// dropIfDeleted notifies a holder or waiter whose ticket is no longer in the queue.
func (t *trackedLock) dropIfDeleted(e *entry) {
	if e.tracked != t || e.rev > t.upTo {
		return
	}
	switch i, ok := t.index(e.rev); {
	case ok && t.tickets[i].name == e.name:
	case e.granted:
		t.l.b.lose(e, driver.ReasonGone)
	default:
		e.untrack()
		t.l.notify(events.Wake(e.key, e.owner))
	}
}

// advance grants the lock to the local waiters that have reached the front.
func (t *trackedLock) advance() {
	switch {
	case !t.watching || len(t.entries) == 0:
	case t.stale():
		t.l.requestReload(t)
	default:
		for i := range tickets.Holders(t.tickets) {
			if e := t.entries[t.tickets[i].rev]; e != nil && !e.granted {
				t.l.grant(e)
			}
		}
	}
}

// grant hands the lock to a waiter. If its lease is too short or too old, the
// waiter calls Acquire, which moves the ticket to another lease.
func (l *listener) grant(e *entry) {
	e.granted = true
	if !e.lease.Lasts(e.ttl) {
		l.notify(events.Wake(e.key, e.owner))
		return
	}
	l.notify(driver.Event{Kind: driver.EventGrant, Ticket: e.rev, Lease: e.grant(e.requested)})
}

// cachedPlace returns a waiter's position from the local queue, or nil if that is
// not current or the waiter is near the front.
func (e *entry) cachedPlace() *driver.HeldError {
	t := e.tracked
	if t == nil || !t.watching || t.stale() || time.Since(e.polled) > maxCacheAge || !e.lease.Lasts(0) {
		return nil
	}
	if i, ok := t.index(e.rev); ok && i >= tickets.Holders(t.tickets)+frontPositions {
		return lastPlace(t.tickets[:i+1])
	}
	return nil
}

// lastPlace describes the last ticket of a list. Position is 0 for a holder.
func lastPlace(list []ticket) *driver.HeldError {
	return &driver.HeldError{Holder: list[0].owner, Token: list[0].rev, Position: len(list) - tickets.Holders(list), Ticket: list[len(list)-1].rev}
}

func (t *trackedLock) hasWaiters() bool {
	for _, e := range t.entries {
		if !e.granted {
			return true
		}
	}
	return false
}
