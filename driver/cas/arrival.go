package cas

import (
	"fmt"
	"maps"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// arrival is the place in the queue of an owner whose ticket has not been written yet.
//
// Tickets are ordered by number. A new one is numbered with the store's time of its first
// request, in microseconds, and keeps that number if its write loses a race. So the order is
// that of arrival and not of luck. A wrong clock cannot put a ticket before one that the
// owner's first read has shown.
type arrival struct {
	number int64
	asked  time.Duration // when the owner last made a request
}

// ticketNumber returns the number for a call's ticket, in case it needs a new one.
func (k *key) ticketNumber(c *call, s *step, fresh bool) int64 {
	if s.Find(k.name, c.owner) != nil {
		return 0
	}
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	a, ok := k.arrivals[c.owner]
	if !ok || c.made-a.asked > k.b.arrivalLife() {
		a.number = max(s.LastTicket+1, k.b.storeTime.likely(c.made).UnixMicro())
		ok = fresh // a cached view may lack tickets that were there first
	}
	if ok && len(s.entries) > 0 {
		if k.arrivals == nil {
			k.arrivals = make(map[string]arrival)
		}
		k.arrivals[c.owner] = arrival{number: a.number, asked: s.now}
	}
	return a.number
}

// arrivalLife is how long an owner without a ticket keeps its place between two requests.
func (b *Backend) arrivalLife() time.Duration { return b.life + 2*b.responses.Slowest() }

// forgetArrivals drops the places of an attempt's owners, who have been served, and of owners
// who have stopped asking. The mutex is held.
func (k *key) forgetArrivals(served []*call) {
	if len(k.arrivals) == 0 {
		return
	}
	for _, c := range served {
		delete(k.arrivals, c.owner)
	}
	oldest := k.b.now() - k.b.arrivalLife()
	maps.DeleteFunc(k.arrivals, func(_ string, a arrival) bool { return a.asked < oldest })
}

// NextTicket implements [lockrules.Table]. It returns the first free number from the one
// that the current call has arrived with.
func (s *step) NextTicket() int64 {
	if s.arrival == 0 {
		return s.Table.NextTicket()
	}
	number := s.arrival
	if number <= s.LastTicket {
		taken := make(map[int64]bool, len(s.entries))
		for owner := range s.entries {
			if r := s.Find(s.key, owner); r != nil {
				taken[r.ID] = true
			}
		}
		for taken[number] {
			number++
		}
	}
	s.LastTicket = max(s.LastTicket, number)
	return number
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
