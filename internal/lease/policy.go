package lease

import (
	"time"

	"github.com/go-dlm/dlm/internal/pace"
)

// maxBackoff is where the delay between retries stops doubling.
const maxBackoff = 2 * time.Second

// Policy holds the settings of a manager and of its backend that affect timing. It
// must not change while a [State] uses it.
type Policy struct {
	// AutoRenew is whether leases are renewed until they are released.
	AutoRenew bool
	// RenewInterval is the time between renewals. Zero means a third of the TTL.
	RenewInterval time.Duration
	// RetryInterval is the delay after the first failure.
	RetryInterval time.Duration
	// MaxRetries is how many consecutive failures are retried. Negative means all.
	MaxRetries int
	// CallTimeout is how long a renewal may go without a response before it is repeated.
	CallTimeout time.Duration
	// Haste shortens each renewal interval by this fraction of a tenth, from 0 to 1. Each
	// manager draws its own, so managers that start together drift apart. Jitter for each
	// lock would not do that: the earliest lock always pulls its batch along.
	Haste float64

	// Sessions is whether the store keeps a lease for as long as the backend's
	// session lives, regardless of the TTL.
	Sessions bool
	// LivenessWindow is how long a dead waiter can delay the queue. Zero means that
	// tickets belong to a session and need no refreshing.
	LivenessWindow time.Duration
	// PollInterval is how often a waiter polls without a subscription. Zero means 1s.
	PollInterval time.Duration

	// Rand returns a random duration in [0, n), for n > 0.
	Rand func(n time.Duration) time.Duration
}

// Interval returns the time between renewals of a lease with this TTL.
func (p *Policy) Interval(ttl time.Duration) time.Duration {
	if p.RenewInterval != 0 {
		return p.RenewInterval
	}
	return ttl / 3
}

// RetriesExhausted reports whether to give up after this many consecutive failures.
func (p *Policy) RetriesExhausted(failures int) bool {
	return p.MaxRetries >= 0 && failures > p.MaxRetries
}

// Backoff returns the delay after this many consecutive failures.
func (p *Policy) Backoff(failures int) time.Duration {
	return pace.Jitter(p.backoffCeiling(failures), p.Rand)
}

func (p *Policy) backoffCeiling(failures int) time.Duration {
	return pace.Backoff{First: p.RetryInterval, Max: maxBackoff}.Ceiling(failures)
}
