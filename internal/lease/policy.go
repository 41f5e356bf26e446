package lease

import "time"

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
	return Jitter(Exponential(p.RetryInterval, maxBackoff, failures), p.Rand)
}

// Exponential returns first, doubled for each failure after the first one, up to
// limit. If first exceeds limit, it returns first.
func Exponential(first, limit time.Duration, failures int) time.Duration {
	delay := first
	for ; failures > 1 && delay < limit; failures-- {
		delay = min(2*delay, limit)
	}
	return delay
}

// Jitter shortens d by a random amount below one half. See [Policy.Rand] for random.
func Jitter(d time.Duration, random func(time.Duration) time.Duration) time.Duration {
	if d <= 1 {
		return d
	}
	return d - random(d/2)
}
