package cas

import (
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// Waiters keep their tickets alive by writing the key's record, and only one write succeeds
// per round trip. So tickets last longer where there are many clients or the store is slow.
// That leaves most round trips to arrivals and releases.
const (
	// frontClients is how many clients at the front of a queue watch the record, and have
	// tickets of the usual life. Each further group of this size gets that life once more.
	frontClients = 16
	// slowResponse is the response time above which tickets cannot wait for a lost race to
	// show that they need extra time.
	slowResponse = time.Second
	// slackRoundTrips is a ticket's extra time on a slow store, for each client of the key.
	// A waiter refreshes after about half of it, so refreshes take one round trip in eight.
	slackRoundTrips = 16
	// maxSlackLives bounds the extra time, as a multiple of a ticket's usual life.
	maxSlackLives = 200
	// handOverRoundTrips is the extra time in which a waiter must see and confirm a hand-over.
	handOverRoundTrips = 5
)

// ticketSlack returns the extra time that the tickets of a record need. That time also
// delays the removal of dead waiters, so there is none until the key shows congestion.
func (b *Backend) ticketSlack(name string, v *view) time.Duration {
	responseTime := b.responses.Slowest()
	hasSlack := slices.ContainsFunc(v.Tickets, func(e entry) bool { return e.Slack > 0 })
	if responseTime <= slowResponse && !hasSlack && !b.congested(name) {
		return 0
	}
	slack := responseTime*b.slackFactor(v) - b.life
	return min(max(slack, 0), maxSlackLives*b.life)
}

// slackFactor returns how many round trips a ticket must last.
func (b *Backend) slackFactor(v *view) time.Duration {
	clients := 1 + otherClients(b.id, v.Grants, v.Tickets)
	return slackRoundTrips * time.Duration(clients)
}

func (b *Backend) congested(name string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	k := b.keys[name]
	return k != nil && b.now() < k.congestedUntil
}

// paddedLife returns how long a ticket at the front of the queue is stored for: a whole
// liveness window. The part beyond its life lets the waiter poll without writing each time.
func (b *Backend) paddedLife(life time.Duration) time.Duration {
	if b.exactTickets {
		return life
	}
	return life + life/3
}

// loadTicket adds a stored ticket to the table. If the store has become much slower since the
// ticket was refreshed, it gets the missing slack. One write then saves all tickets, whose
// owners could not have written one after the other in time.
func (s *step) loadTicket(e entry) {
	hasPlace := e.deadline+e.Life > s.from.asked
	if hasPlace && s.slack > 2*e.Slack {
		deadline := e.deadline + s.slack - e.Slack
		e.Span += deadline - e.deadline
		e.timer = timer{Left: deadline - s.now, deadline: deadline}
		e.Slack = s.slack
	}
	status := lockrules.Lapsed
	if e.Left > 0 {
		status = lockrules.Waiting
	}
	s.load(e, status, e.deadline)
}

// needsRefresh reports whether a request must write its owner's ticket. own is that ticket, or nil.
func (s *step) needsRefresh(own *lockrules.Record, req driver.Request) bool {
	if own == nil || own.Status != lockrules.Waiting {
		return true
	}
	e := s.entries[own.Owner]
	// Tickets that got their slack together must not be refreshed together. So the first is
	// due with a quarter of its slack left, and the last with three quarters.
	place, _ := slices.BinarySearchFunc(s.from.Tickets, own.ID, compareID)
	margin := e.Slack/4 + e.Slack/2*time.Duration(place)/time.Duration(len(s.from.Tickets)+1)
	due := e.restarted() || own.Expires-s.now < s.b.life+margin
	// The limits themselves may differ, because a resize changes that of the ticket.
	return due || own.TTL != req.TTL || own.Mode != req.Mode || (own.Limit > 1) != (req.Limit > 1)
}

// prolongTickets refreshes all of this client's tickets, since the step writes anyway. Each
// counts from its owner's last request, whose time is in asked.
func (s *step) prolongTickets(asked map[string]time.Duration) {
	ahead := make(map[string]bool)
	for _, r := range s.Records(s.key) {
		if r.Status != lockrules.Waiting {
			continue
		}
		if r.Manager != s.b.id {
			ahead[r.Manager] = true
			continue
		}
		at, ok := asked[r.Owner]
		expires := at + s.b.paddedLife(r.Life)*time.Duration(1+len(ahead)/frontClients) + s.slack
		if ok && expires > r.Expires {
			s.setExpiry(r.Owner, expires, s.slack)
		}
	}
}

// shortenHandOver limits the time for which a hand-over waits for its confirmation. It would
// otherwise last as long as its ticket, and a dead waiter would block the key for that long.
func (s *step) shortenHandOver(r *lockrules.Record) {
	slack := s.slack
	// The store may be slow only for the waiter. The slack of its ticket tells how slow.
	if i := slices.IndexFunc(s.from.Tickets, func(e entry) bool { return e.Owner == r.Owner }); i >= 0 {
		slack = max(slack, s.from.Tickets[i].Slack)
	}
	responseTime := slack / s.b.slackFactor(s.from)
	end := s.now + s.b.paddedLife(r.Life) + min(handOverRoundTrips*responseTime, 2*r.Life)
	if r.Expires > end {
		s.setExpiry(r.Owner, end, 0)
	}
}

// shortenTickets makes all waiters refresh soon. It follows a hand-over that nobody has
// confirmed. Any other dead waiters then lapse together, instead of costing a hand-over each.
func (s *step) shortenTickets() {
	for _, r := range s.Records(s.key) {
		end := s.now + s.b.paddedLife(r.Life) + s.slack/2
		if r.Status == lockrules.Waiting && r.Expires > end {
			s.setExpiry(r.Owner, end, max(s.slack, s.entries[r.Owner].Slack))
		}
	}
}

// otherClients counts the clients that have an entry in the lists, except self.
func otherClients(self string, lists ...[]entry) int {
	clients := map[string]bool{self: true}
	for _, list := range lists {
		for _, e := range list {
			clients[e.Client] = true
		}
	}
	return len(clients) - 1
}
