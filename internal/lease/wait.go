package lease

import (
	"cmp"
	"time"

	"github.com/go-dlm/dlm/internal/pace"
)

const (
	// Waiters up to frontPosition poll at least every frontPoll, so that they notice
	// a holder that died.
	frontPosition = 3
	frontPoll     = time.Second
	// sessionPoll is the poll interval of a waiter whose ticket needs no refreshing.
	sessionPoll = 5 * time.Second
	// defaultPoll is the default of Policy.PollInterval.
	defaultPoll = time.Second
	// expiryJitter spreads the polls that are timed for the end of the holder's lease.
	expiryJitter = 5 * time.Millisecond
)

// Ticket is a waiter's place in a key's queue, as of the store's last response.
type Ticket struct {
	// Number identifies the ticket. It is zero if the store does not number tickets.
	Number int64
	// Sent is the time just before the request that took or refreshed the ticket.
	Sent Instant
	// Position is the place in the queue, starting at 1.
	Position int
	// HolderRemaining is how long the holder's lease still ran, or zero if unknown.
	HolderRemaining time.Duration
}

// HandOver is a notification that a release has granted the key to a waiter.
type HandOver struct {
	// Ticket is the number of the ticket that was granted.
	Ticket int64
	// TTL and Age are those of the lease; see [Term].
	TTL, Age time.Duration
}

// HandOver returns the state of a lease that was handed to the holder of a ticket. It
// reports false if the notification is for another ticket, or if too little of the
// lease remains to renew it on a store that is this slow. The waiter must then repeat its
// request, which confirms a valid grant.
func (p *Policy) HandOver(t Ticket, h HandOver, now Instant, slow time.Duration) (State, bool) {
	if h.Ticket == 0 || h.Ticket != t.Number {
		return State{}, false
	}
	// The store made the grant after the waiter's last request. Until a renewal
	// confirms it, the grant expires when the ticket would have.
	granted := Term{Sent: t.Sent, TTL: h.TTL, Age: h.Age}
	unconfirmed := granted
	if p.LivenessWindow > 0 {
		unconfirmed.TTL = min(h.TTL, p.LivenessWindow/4*3)
	}
	needed := pace.Patience(slow, unconfirmed.TTL/2, Never)
	if !p.AutoRenew {
		needed = h.TTL - DriftMargin(h.TTL) - h.TTL/10
	}
	left := unconfirmed.Deadline() - now
	if left < needed {
		return State{}, false
	}
	s := p.start(granted, unconfirmed.Deadline(), now)
	if unconfirmed.TTL < granted.TTL {
		// Little time is left, so nearly all of it goes to the renewal. The short delay
		// saves that request for a lock that is released at once.
		s.renewBy(now + left/16)
	}
	return s, true
}

// RefreshInterval returns the longest time between two requests of a waiter.
func (p *Policy) RefreshInterval() time.Duration {
	if p.LivenessWindow > 0 {
		return p.LivenessWindow / 4
	}
	return sessionPoll
}

// WaiterBackoff returns a waiter's delay after this many consecutive failures. It has half
// the usual jitter, so that the default retries always last 8s. It ignores a server's
// request for a pause and limits RetryInterval, because a long delay would cost the ticket.
func (p *Policy) WaiterBackoff(failures int) time.Duration {
	delay := min(p.backoffCeiling(failures), max(p.RefreshInterval(), maxBackoff))
	return delay - p.Rand(delay/4+1)
}

// PollDelay returns how long a waiter sleeps unless it is notified. The rank is 0 if
// the manager has a subscription. Otherwise it is the waiter's place among the
// manager's waiters for the key, starting at 1, and the n-th polls n times less often
// than the first.
func (p *Policy) PollDelay(t Ticket, rank int) time.Duration {
	delay := p.RefreshInterval()
	if rank > 0 {
		delay = min(delay, cmp.Or(max(p.PollInterval, 0), defaultPoll)*time.Duration(rank))
	}
	if t.Position <= frontPosition {
		delay = min(delay, frontPoll)
	}
	delay -= p.Rand(delay/4 + 1)
	if t.Position <= 1 && t.HolderRemaining > 0 {
		delay = min(delay, t.HolderRemaining) + p.Rand(expiryJitter)
	}
	return max(delay, time.Millisecond)
}
