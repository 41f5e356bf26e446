package cas

import (
	"fmt"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// Waiters and holders write the same record, and only one of any concurrent writes
// succeeds. The rules in this file bound the waiters' writes.
const (
	// frontClients is how many clients at the front of a queue watch its record, and have
	// tickets of the usual life. Those of each further group of this size last once more.
	frontClients = 16
	// A key is crowded if it has this many tickets, or a writer loses this often in a row.
	crowdTickets, crowdConflicts = 8, 4
	// writesBeforePause is how many writes may pass an overdue renewal before waiters pause.
	writesBeforePause = 8
	longestPause      = time.Second
	// A store is slow if a read takes slowRoundTrip, and a sixth of a planned pause. A waiter
	// then gives way to a renewal for up to slowPauseRoundTrips.
	slowRoundTrip       = 100 * time.Millisecond
	slowPauseRoundTrips = 12
)

// crawls reports whether requests take so long that the refreshes of a ticket with this life
// would follow each other without a gap, and shut the holder out.
func crawls(roundTrip, life time.Duration) bool { return roundTrip > max(life/4, time.Second) }

// paddedLife is how long a ticket at the front is stored for. What exceeds its life lets
// a waiter skip a refresh, and makes a liveness window in all. It is longer on a store that crawls.
func (b *Backend) paddedLife(life time.Duration) time.Duration {
	if b.exactTickets {
		return life
	}
	if roundTrip := b.roundTrip(); crawls(roundTrip, life) {
		return life + life/3 + min(4*roundTrip, 2*life)
	}
	return life + life/3
}

// needsRefresh reports whether a request changes its owner's ticket, or the ticket would
// lapse early without it.
func (s *step) needsRefresh(own *lockrules.Record, req driver.Request) bool {
	return own == nil || own.Status != lockrules.Waiting || own.Expires-s.now < s.b.life ||
		own.TTL != req.TTL || own.Mode != req.Mode || (own.Limit > 1) != (req.Limit > 1) // a resize changes the limit
}

// prolongTickets sets the life of this client's tickets by their place in the queue. Any
// write refreshes them all, as of their last requests, whose times asked has.
func (s *step) prolongTickets(asked map[string]time.Duration) {
	ahead := make(map[string]bool)
	for _, r := range s.Records(s.key) {
		if r.Status != lockrules.Waiting {
			continue
		}
		if r.Manager != s.b.id {
			ahead[r.Manager] = true
		} else if at, ok := asked[r.Owner]; ok {
			if expires := at + s.b.paddedLife(r.Life)*time.Duration(1+len(ahead)/frontClients); expires > r.Expires {
				s.setExpiry(s.Find(s.key, r.Owner), expires)
			}
		}
	}
}

// shorten gives a ticket or a hand-over no more than the life of a ticket at the front.
func (s *step) shorten(r *lockrules.Record) {
	if end := s.now + s.b.paddedLife(r.Life); r.Expires > end {
		s.setExpiry(r, end)
	}
}

// callRoll shortens all tickets once a dead waiter has cost a hand-over. Any others then
// lapse together, instead of costing a hand-over each.
func (s *step) callRoll() {
	for _, r := range s.Records(s.key) {
		if r.Status == lockrules.Waiting {
			s.shorten(s.Find(s.key, r.Owner))
		}
	}
}

// planPause starts a pause if waiters have often passed another client's overdue renewal.
// The holder then gets its write in, however slow its connection is beside theirs. It may
// also be dead or never renew, so waiters get their turn between two pauses.
func (s *step) planPause(next *state) {
	for i := range next.Grants {
		e := &next.Grants[i]
		if e.Unconfirmed || e.Client == s.b.id || e.Left-e.Late > e.TTL/10*6 {
			continue
		}
		if next.Passed = s.from.Passed; !s.yields {
			return
		}
		if next.Passed++; next.Passed >= writesBeforePause && mayPause(next.Grants, e) {
			next.Passed, e.PauseUntil = 0, max(e.Left-e.pauseLength(), 1)
			return
		}
	}
}

func (e *entry) pauseLength() time.Duration { return min(e.TTL/4, e.Life/4, longestPause) }

// mayPause reports whether the last pause for e ended a tenth of its TTL ago, and any for
// other grants as long ago as they lasted.
func mayPause(grants []entry, e *entry) bool {
	return !slices.ContainsFunc(grants, func(g entry) bool {
		gap := g.pauseLength()
		if g.Owner == e.Owner {
			gap = g.TTL / 10
		}
		return g.PauseUntil > 0 && g.Left > g.PauseUntil-gap
	})
}

// yields reports whether a call waits for the end of a pause. Only holders and forced
// releases do not. A chain of hand-overs could otherwise fill the pause.
func (v *view) yields(c *call) bool {
	return !c.forced && !slices.ContainsFunc(v.Grants, func(e entry) bool { return e.Owner == c.owner && !e.Unconfirmed })
}

// pause returns how long the step's write must wait.
func (s *step) pause() (d time.Duration) {
	for _, e := range s.from.Grants {
		if s.yields && e.PauseUntil > 0 {
			d = max(d, e.deadline-e.PauseUntil-s.now)
		}
	}
	if s.yields && len(s.from.Grants) == 1 {
		d = max(d, s.slowPause(&s.from.Grants[0]))
	}
	return d
}

// slowPause is the pause on an overloaded store, where a planned one would end before the
// waiters have read of it. Each then gives way by itself, from the time that the renewal is due.
func (s *step) slowPause(e *entry) time.Duration {
	roundTrip := time.Duration(s.b.readTime.Load())
	if writeTime := time.Duration(s.b.writeTime.Load()); crawls(writeTime, s.b.life) {
		// The cap leaves time between two pauses for the write that corrects this figure.
		roundTrip = max(roundTrip, min(writeTime, e.TTL/10))
	}
	if e.Client == s.b.id || roundTrip < max(e.pauseLength()/6, slowRoundTrip) {
		return 0
	}
	if e.Unconfirmed {
		return s.handOverPause(e, roundTrip)
	}
	overdue := e.TTL/10*7 - (e.deadline - e.Late - s.now)
	if overdue < -roundTrip {
		return 0
	}
	return min(min(e.TTL/10*7, slowPauseRoundTrips*roundTrip)-overdue, e.pauseLength())
}

// handOverPause lets the owner of a hand-over confirm it on a store that crawls. A hand-over
// lasts only a few round trips there. The other waiters' writes would defeat each of the
// owner's, and the key would pass from waiter to waiter without any of them getting it.
func (s *step) handOverPause(e *entry, roundTrip time.Duration) time.Duration {
	if !crawls(roundTrip, e.Life) {
		return 0
	}
	return min(e.deadline-s.now, e.pauseLength())
}

// likelyStale reports whether other clients' waiters may well have written since a view was
// seen. A read is then cheaper than a write that fails.
func (b *Backend) likelyStale(v *view) bool {
	return b.now()-v.seen > b.opts.PollInterval && slices.ContainsFunc(v.Tickets, func(e entry) bool { return e.Client != b.id })
}

// admit refuses a new owner that would overfill the record, which could then not be renewed.
func (s *step) admit(req driver.Request) error {
	if !req.Enqueue && req.Mode == driver.Exclusive && req.Limit == 1 && len(s.Records(s.key)) > 0 {
		return nil // it adds no entry
	}
	sizeOf := func(owner string) int { return entrySize + len(encode(&owner)) }
	if s.size == 0 {
		for owner := range s.entries {
			if s.Find(s.key, owner) != nil {
				s.size += sizeOf(owner)
			}
		}
	}
	size := s.size + sizeOf(req.Owner)
	if size > s.b.opts.MaxRecordSize/4*3 {
		n := s.Size()
		return fmt.Errorf("%w: %s: key %q has %d holders and %d waiters, and a record of %d bytes has no room for more",
			driver.ErrNotApplied, s.b.name, s.key, n.Grants, n.Tickets, s.b.opts.MaxRecordSize)
	}
	s.size = size
	return nil
}
