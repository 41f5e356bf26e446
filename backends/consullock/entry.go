package consullock

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/events"
	"github.com/go-dlm/dlm/internal/backend/sessionpool"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

// entry is the backend's state for one owner of one key.
//
// Calls take turns on an entry, and nothing else changes its ticket during a turn.
// The caller therefore reads ticket, member and granted freely, and holds
// Backend.mu to write them.
type entry struct {
	b     *Backend
	lock  *lock
	owner string
	turn  chan struct{} // full during a turn

	releases atomic.Int32 // calls of Release that have or await the turn

	ticket  *ticket // nil if none is known to exist
	member  sessionpool.Member[sessionData, *entry]
	granted bool

	// Used only during a turn, or when there are no calls.
	pending  *session // a write on this session had no response and may still apply
	deleting bool     // a deletion had no response, so the ticket must not be used
	accepted bool     // the ticket was checked against those ahead of it
	delayKey bool     // the holder may have locked the delay key

	// Guarded by Backend.mu.
	calls   int // that have or await the turn
	manager string
	woken   bool   // the waiter was woken and has not been refused since
	forced  uint64 // the token of a ticket that ForceRelease has deleted
}

// maxAttempts limits how often a call starts over because the lock has changed.
const maxAttempts = 50

// errChanged says that a step had no effect and should be repeated.
var errChanged = errors.New("the lock changed")

// tryTurn takes the turn if it is free.
func (e *entry) tryTurn() bool {
	select {
	case e.turn <- struct{}{}:
		return true
	default:
		return false
	}
}

// update waits for its turn on a retained entry, and runs step in it.
func (e *entry) update(ctx context.Context, step func() error) error {
	if !e.tryTurn() { // even if ctx has ended: the step may need no request
		select {
		case e.turn <- struct{}{}:
		case <-ctx.Done():
			return noResponse(ctx)
		}
	}
	return e.runTurn(ctx, step)
}

// runTurn repeats step while it returns errChanged, and ends the caller's turn.
func (e *entry) runTurn(ctx context.Context, step func() error) error {
	defer func() { <-e.turn }()
	for attempt := range maxAttempts {
		if attempt > 5 {
			_ = task.Sleep(ctx, pace.Retry(attempt-5)) // the step reports the end of ctx
		}
		if err := step(); !errors.Is(err, errChanged) {
			return err
		}
	}
	return e.failure(ctx, keptChanging(e.lock.key))
}

func (b *Backend) retain(key, owner string) *entry {
	b.mu.Lock()
	defer b.mu.Unlock()
	l := b.locks[key]
	if l == nil {
		l = &lock{b: b, key: key, base: b.base(key), entries: make(map[string]*entry)}
		b.locks[key] = l
	}
	e := l.entries[owner]
	if e == nil {
		e = &entry{b: b, lock: l, owner: owner, turn: make(chan struct{}, 1)}
		e.member.Ticket, l.entries[owner] = e, e
	}
	e.calls++
	return e
}

func (e *entry) leave() {
	e.b.mu.Lock()
	defer e.b.mu.Unlock()
	e.calls--
	e.reconcile()
}

// reconcile reports a loss, drops an unused entry and serves the lock's waiters.
// While the entry has calls, it is left to the last of them. The caller holds the mutex.
func (e *entry) reconcile() {
	if e.calls > 0 {
		return
	}
	switch s := e.member.Session(); {
	case e.ticket != nil && e.ticket.create == e.forced:
		e.lose(driver.ReasonGone)
	case e.pending != nil && !e.pending.Ended():
		// The ticket may be on that session. The owner's next call finds out.
	case s != nil && s.Ended():
		e.lose(driver.ReasonSession)
	case s == nil && !e.deleting:
		e.record(nil)
	}
	if e.ticket == nil && e.pending == nil {
		delete(e.lock.entries, e.owner)
	}
	e.lock.serveWaiters()
	e.lock.forgetIfIdle()
}

func (e *entry) lose(reason driver.LostReason) {
	if e.granted {
		e.b.events.Send(e.manager, events.Lost(e.lock.key, e.owner, int64(e.ticket.create), reason))
	} else {
		e.wake()
	}
	e.record(nil)
}

// record sets the owner's ticket, or nil. No earlier write that creates or moves it
// may still apply. The caller holds the mutex.
func (e *entry) record(t *ticket) {
	if t == nil || e.ticket == nil || t.create != e.ticket.create {
		e.stopWaiting()
		e.granted, e.deleting, e.accepted, e.delayKey = false, false, false, false
	}
	var s *session
	if t != nil {
		s = e.b.sessions.Lookup(t.session)
	}
	e.ticket, e.pending = t, nil
	e.member.Attach(s)
}

// setTicket is record for callers without the mutex.
func (e *entry) setTicket(t *ticket) {
	e.b.mu.Lock()
	defer e.b.mu.Unlock()
	e.record(t)
}

// hasToken reports whether the owner's ticket has this token.
func (e *entry) hasToken(token int64) bool { return e.ticket != nil && int64(e.ticket.create) == token }

// reload reads the owner's ticket, after making sure that a pending write cannot apply later.
func (e *entry) reload(ctx context.Context) (snapshot, error) {
	if e.pending != nil {
		if err := e.b.rewriteGuard(ctx, e.pending); err != nil {
			return snapshot{}, err
		}
	}
	snap, err := e.b.read(ctx, e.lock.base)
	if err == nil {
		e.adopt(snap)
	}
	return snap, err
}

// adopt takes the owner's ticket from a snapshot that was read during this turn.
func (e *entry) adopt(snap snapshot) {
	t := snap.ownedBy(e.owner)
	if e.ticket != nil {
		if i, found := snap.search(e.ticket); found && snap.queue[i].session != "" {
			t = snap.queue[i]
		}
	}
	e.setTicket(t)
	e.delayKey = e.delayKey || t != nil && snap.delayed && t.Kind == mutex && snap.holds(t)
}

// failure marks an error as not applied exactly if the owner has nothing in Consul.
func (e *entry) failure(ctx context.Context, err error) error {
	if e.ticket == nil && e.pending == nil {
		return storeerr.NotApplied(err)
	}
	return unconfirmed(ctx, err)
}
