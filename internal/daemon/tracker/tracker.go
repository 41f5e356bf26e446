// Package tracker derives the lock history from the calls that one daemon makes to a
// store. It does not see other daemons, to which a client may move at any time. So it
// marks an end that it only infers as presumed or unknown.
//
// A hold starts with the response that grants it, and ends when its release is sent, so
// that successive holds do not overlap.
package tracker

import (
	"cmp"
	"errors"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/backend/holdend"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// Sink receives the records, as a [history.Recorder] does. No method may block.
type Sink interface {
	Start(h history.Hold)
	End(h history.Hold)
	Amend(h history.Hold)
}

type claimID struct{ key, owner string }

// claim is an owner's request in the queue, or its grant.
type claim struct {
	id     claimID
	hold   history.Hold // its token is 0 in the queue
	queued time.Time    // zero if the request did not wait
	due    time.Time    // when the lease or the ticket has ended, unless it was renewed
	timer  *time.Timer

	recordedTTL time.Duration
	unconfirmed bool      // handed over, and not renewed since
	releasing   time.Time // when a release was sent that may have been applied
	elsewhere   time.Time // when the store last had it beyond due
}

type tracker struct {
	sink      Sink
	inspector driver.Inspector // or nil
	window    time.Duration    // the store's liveness window
	tasks     *task.Group
	wake      chan struct{} // signals overdue

	mu      sync.Mutex
	claims  map[claimID]*claim
	forcing map[string]int      // calls in progress, by key
	overdue map[string][]*claim // by key
}

func newTracker(backend driver.Backend, sink Sink) *tracker {
	t := &tracker{
		sink: sink, window: backend.Properties().LivenessWindow, tasks: task.NewGroup(), wake: make(chan struct{}, 1),
		claims: make(map[claimID]*claim), forcing: make(map[string]int), overdue: make(map[string][]*claim),
	}
	t.inspector, _ = driver.As[driver.Inspector](backend)
	t.tasks.Go(t.verifyOverdue)
	return t
}

// stop leaves the holds open: they outlive the daemon.
func (t *tracker) stop() {
	t.tasks.Stop()
	t.tasks.Wait()
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.claims {
		t.forget(c)
	}
}

// add returns a new claim, for which the caller must call setDue.
func (t *tracker) add(id claimID) *claim {
	c := &claim{id: id}
	t.claims[id] = c
	return c
}

func (t *tracker) forget(c *claim) {
	c.timer.Stop()
	if t.claims[c.id] == c {
		delete(t.claims, c.id)
	}
}

// grantOf returns the claim of a lease, or nil.
func (t *tracker) grantOf(key, owner string, token int64) *claim {
	if c := t.claims[claimID{key, owner}]; c != nil && c.hold.Token == token && token != 0 {
		return c
	}
	return nil
}

func (t *tracker) acquire(req driver.Request, call func() (driver.Lease, error)) (driver.Lease, error) {
	// A hand-over may be reported before the call that entered the queue returns.
	var first *claim
	if req.Enqueue {
		first = t.enqueue(req)
	}
	sent := time.Now()
	lease, err := call()
	t.mu.Lock()
	defer t.mu.Unlock()
	if first != nil && first.hold.Token == 0 && !errors.Is(err, driver.ErrHeld) { // it did not wait
		t.forget(first)
	}
	if err == nil {
		t.granted(lease, req.Limit, sent)
	}
	return lease, err
}

// enqueue returns the claim if it is new.
func (t *tracker) enqueue(req driver.Request) (added *claim) {
	t.mu.Lock()
	defer t.mu.Unlock()
	id, now := claimID{req.Key, req.Owner}, time.Now()
	c := t.claims[id]
	if c == nil {
		c = t.add(id)
		c.queued, c.hold.Permits, added = now, req.Limit, c
	}
	if c.hold.Token == 0 {
		t.setDue(c, now.Add(t.window/4*3), 2*t.window) // a lapsed ticket keeps its place for a while
	}
	return added
}

func (t *tracker) acquiredAll(leases []driver.Lease, sent time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, lease := range leases {
		t.granted(lease, 1, sent)
	}
}

// granted starts a hold, or confirms one.
func (t *tracker) granted(lease driver.Lease, permits int, sent time.Time) {
	id := claimID{lease.Key, lease.Owner}
	c := t.claims[id]
	if c != nil && c.hold.Token != 0 && c.hold.Token != lease.Token {
		t.vanished(c)
		c = nil
	}
	if c == nil {
		c = t.add(id)
	}
	if c.hold.Token == 0 {
		c.hold.Permits = permits
		t.start(c, lease)
	}
	t.renewed(c, lease, sent)
}

func (t *tracker) start(c *claim, lease driver.Lease) {
	h := &c.hold
	h.Key, h.Token, h.Owner, h.Mode, h.TTL = lease.Key, lease.Token, lease.Owner, lease.Mode, lease.TTL
	h.Start, h.Outcome, c.due, c.recordedTTL = time.Now(), history.Held, time.Time{}, lease.TTL
	if !c.queued.IsZero() {
		h.Waited = h.Start.Sub(c.queued)
	}
	t.sink.Start(*h)
}

func (t *tracker) renewed(c *claim, lease driver.Lease, sent time.Time) {
	t.recordLongerLease(c, lease.TTL, sent)
	c.hold.TTL, c.unconfirmed = lease.TTL, false
	if due := sent.Add(lease.TTL - lease.Age); due.After(c.due) { // no store shortens a lease
		c.elsewhere = time.Time{}
		t.setDue(c, due, lease.TTL-lease.Age)
	}
}

// recordLongerLease amends a hold that was renewed for longer than the TTL that the journal
// has. If this daemon stops, the journal presumes the expiry from that TTL.
func (t *tracker) recordLongerLease(c *claim, ttl time.Duration, sent time.Time) {
	h := history.Hold{Key: c.hold.Key, Token: c.hold.Token, Owner: c.hold.Owner}
	switch {
	case ttl <= c.recordedTTL:
		return
	case sent.Sub(c.hold.Start) >= time.Second:
		c.recordedTTL, h.TTL = ttl, ttl
	case c.recordedTTL > t.window: // a minimum hold is extended once, right after its grant
		h.Expires = sent.Add(ttl)
	default: // a provisional grant is always renewed, and an amendment lists even the shortest hold
		return
	}
	t.sink.Amend(h)
}

func (t *tracker) notified(e driver.Event) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch c := t.claims[claimID{e.Lease.Key, e.Lease.Owner}]; {
	case c == nil:
	case e.Kind == driver.EventGrant && c.hold.Token == 0:
		ticket := c.due
		t.start(c, e.Lease)
		c.unconfirmed = true
		due := earlier(ticket, c.hold.Start.Add(e.Lease.TTL-e.Lease.Age))
		t.setDue(c, due, time.Until(due))
	case e.Kind == driver.EventLost:
		t.failed(e.Lease, e.Err)
	}
}

func (t *tracker) extend(batch []driver.Renewal, call func()) {
	// A claim that ends during the call must not be taken for one from another daemon.
	var foreign []int
	t.mu.Lock()
	for i, r := range batch {
		if t.grantOf(r.Lease.Key, r.Lease.Owner, r.Lease.Token) == nil {
			foreign = append(foreign, i)
		}
	}
	t.mu.Unlock()
	sent := time.Now()
	call()
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, i := range foreign {
		if batch[i].Err == nil {
			t.adopt(batch[i].Lease, sent)
		}
	}
	for _, r := range batch {
		if r.Err != nil {
			t.failed(r.Lease, r.Err)
		} else if c := t.grantOf(r.Lease.Key, r.Lease.Owner, r.Lease.Token); c != nil {
			t.renewed(c, r.Lease, sent)
		}
	}
}

// adopt follows a hold that began at another daemon, or before a restart.
func (t *tracker) adopt(lease driver.Lease, sent time.Time) {
	id := claimID{lease.Key, lease.Owner}
	c := t.claims[id]
	if c == nil {
		c = t.add(id)
		c.hold.StartUnknown = true
	}
	t.granted(lease, c.hold.Permits, sent)
}

func (t *tracker) release(lease driver.Lease, call func() error) error {
	sent := time.Now()
	t.mu.Lock()
	c := t.claims[claimID{lease.Key, lease.Owner}]
	if c != nil && lease.Token != 0 && c.hold.Token != 0 && c.hold.Token != lease.Token {
		c = nil
	}
	first := c != nil && c.releasing.IsZero()
	if first {
		c.releasing = sent
	}
	t.mu.Unlock()

	err := call()

	t.mu.Lock()
	defer t.mu.Unlock()
	switch lost := errors.Is(err, driver.ErrLost); {
	case c != nil && t.claims[c.id] != c: // it has ended meanwhile
	case err == nil:
		t.released(c, lease, sent)
	case first && (lost || storeerr.HadNoEffect(err)):
		c.releasing = time.Time{}
		t.failed(lease, err)
	case c != nil && lost && c.hold.Token != 0:
		t.vanished(c)
	}
	return err
}

// released ends a claim, which is nil if it began elsewhere.
func (t *tracker) released(c *claim, lease driver.Lease, at time.Time) {
	granted := c != nil && c.hold.Token != 0
	if c != nil && !granted {
		t.forget(c)
	}
	switch {
	case granted && lease.Token == 0:
		t.end(c, history.Released, holdend.Withdrawn, at)
	case granted:
		t.end(c, history.Released, "", at)
	case lease.Token != 0:
		t.sink.End(history.Hold{
			Key: lease.Key, Token: lease.Token, Owner: lease.Owner, Mode: lease.Mode,
			Start: at, StartUnknown: true, End: at, Outcome: history.Released,
		})
	}
}

// failed ends the hold if the error says that the store no longer has it.
func (t *tracker) failed(lease driver.Lease, err error) {
	lost, ok := errors.AsType[*driver.LostError](err)
	if !ok {
		return
	}
	switch c, now := t.grantOf(lease.Key, lease.Owner, cmp.Or(lease.Token, lost.Token)), time.Now(); {
	case c == nil, t.explained(c):
	case now.Before(c.due) || !c.elsewhere.IsZero():
		t.end(c, history.Lost, "the store no longer had the lock", now)
	default:
		outcome, reason := holdend.Expiry(c.unconfirmed, c.hold.Planned)
		t.end(c, outcome, reason, c.due)
	}
}

// explained reports whether a call of this daemon may have removed the hold.
func (t *tracker) explained(c *claim) bool { return !c.releasing.IsZero() || t.forcing[c.id.key] > 0 }

func (t *tracker) downgraded(lease driver.Lease, at time.Time, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err != nil {
		t.failed(lease, err)
		return
	}
	if c := t.grantOf(lease.Key, lease.Owner, lease.Token); c != nil {
		c.unconfirmed = false
	}
	t.sink.Amend(history.Hold{Key: lease.Key, Token: lease.Token, Owner: lease.Owner, Reason: holdend.Downgraded(at)})
}

func (t *tracker) force(key, by string, call func() ([]driver.HolderInfo, error)) ([]driver.HolderInfo, error) {
	sent := time.Now()
	t.mu.Lock()
	t.forcing[key]++
	t.mu.Unlock()

	removed, err := call()

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.forcing[key]--; t.forcing[key] == 0 {
		delete(t.forcing, key)
	}
	for _, h := range removed {
		if c := t.grantOf(key, h.Owner, h.Token); c != nil {
			c.hold.ForcedBy = by
			t.end(c, history.Forced, "", sent)
			continue
		}
		t.sink.End(history.Hold{
			Key: key, Token: h.Token, Owner: h.Owner, Mode: h.Mode, TTL: h.TTL,
			Start: earlier(time.Now().Add(-h.Held), sent), End: sent, Outcome: history.Forced, ForcedBy: by,
		})
	}
	return removed, err
}

func (t *tracker) report(h history.Hold) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c := t.grantOf(h.Key, h.Owner, h.Token); c != nil && h.Planned {
		c.hold.Planned = true
	}
	t.sink.Amend(h)
}

func (t *tracker) end(c *claim, outcome history.Outcome, reason string, at time.Time) {
	h := c.hold
	h.Outcome, h.Reason, h.End = outcome, reason, at
	if at.Before(h.Start) {
		h.End = h.Start
	}
	t.forget(c)
	t.sink.End(h)
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}
