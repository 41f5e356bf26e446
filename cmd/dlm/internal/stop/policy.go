package stop

import "time"

const (
	maxGrace = 10 * time.Second
	maxLead  = 2 * time.Second
)

// Policy sets how long before a lock's deadline its command is stopped.
//
// A lock is renewed every third of its TTL, so about two thirds always remain unless
// a renewal fails. The largest grace, half the TTL, leaves a sixth for retries.
type Policy struct {
	// Grace is the time from SIGTERM to the deadline.
	Grace time.Duration
	// Lead is the time from SIGKILL to the deadline.
	Lead time.Duration
}

// NewPolicy returns the policy for a TTL. A grace of 0 selects the default.
func NewPolicy(ttl, grace time.Duration) Policy {
	if grace == 0 {
		grace = min(ttl/3, maxGrace)
	}
	return Policy{Grace: grace, Lead: min(ttl/12, maxLead)}
}

// Notice returns the time from SIGTERM to SIGKILL.
func (p Policy) Notice() time.Duration { return max(p.Grace-p.Lead, 0) }

// before returns the schedule for a lock that expires at deadline.
func (p Policy) before(deadline Instant) Schedule {
	return Schedule{
		Term:     deadline.Add(-p.Grace),
		Kill:     deadline.Add(-p.Lead),
		Fallback: deadline.Add(-p.Lead / 2),
	}
}
