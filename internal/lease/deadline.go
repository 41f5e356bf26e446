package lease

import (
	"math"
	"time"
)

// Instant is a point in time on the caller's monotonic clock, as the time since an
// origin of the caller's choice.
type Instant = time.Duration

// Never is later than every other Instant.
const Never Instant = math.MaxInt64

// DriftMargin returns how much earlier than the store a holder considers its lease
// expired. It allows for clocks that run at different rates and for the resolution
// of timers.
func DriftMargin(ttl time.Duration) time.Duration {
	return min(ttl/100+time.Millisecond, ttl/2)
}

// Term is the period for which the store granted or renewed a lease.
type Term struct {
	// Sent is the time just before the request was sent. The store cannot have
	// started the term earlier, however long the request or its response took.
	Sent Instant
	// TTL is the granted time to live.
	TTL time.Duration
	// Age is how much of the TTL had passed at Sent. Only leases that share a
	// session have an age.
	Age time.Duration
}

// Deadline returns the time until which the store certainly keeps the lease.
func (t Term) Deadline() Instant {
	return t.Sent - t.Age + t.TTL - DriftMargin(t.TTL)
}
