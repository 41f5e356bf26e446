package stop

import "time"

const (
	maxGrace = 10 * time.Second
	maxLead  = 2 * time.Second
	// maxStall is the longest stall of the store for which the default grace is shortened.
	maxStall = 9 * time.Second
)

// Policy sets how long before a lock's deadline its command is stopped.
//
// A lock is renewed every third of its TTL, so about two thirds always remain unless
// a renewal fails. The largest grace, half the TTL, leaves a sixth for retries.
//
// A renewal can leave less than the TTL: the store's session may be shorter, or the
// response late. That time then takes the place of the TTL; see [Policy.Within].
type Policy struct {
	ttl       time.Duration
	requested time.Duration // the grace that the user chose, or 0

	// Grace is the time from SIGTERM to the deadline.
	Grace time.Duration
	// Lead is the time from SIGKILL to the deadline.
	Lead time.Duration
}

// NewPolicy returns the policy for a TTL. A grace of 0 selects the default.
func NewPolicy(ttl, grace time.Duration) Policy {
	p := Policy{ttl: ttl, requested: grace, Grace: grace, Lead: min(ttl/12, maxLead)}
	if grace == 0 {
		p.Grace = min(ttl/3, maxGrace)
	}
	return p
}

// Within returns the policy for a lock that has this much time left after a renewal.
func (p Policy) Within(left time.Duration) Policy {
	// The added fiftieth makes up for the drift margin, which every deadline lacks.
	ttl := min(p.ttl, max(left+left/50, 0))
	within := NewPolicy(ttl, min(p.requested, ttl/2))
	if p.requested == 0 && ttl < p.ttl {
		// The default grace gives way to the stall that RenewAfter aims at, down to a fifth of the time.
		spare := left - left/16 - min(p.ttl/10*3, maxStall)
		within.Grace = min(within.Grace, max(spare, ttl/5))
	}
	return within
}

// RenewAfter returns how soon after a renewal that left this much time the next one must
// be sent, so that the command survives a stall of the store. It aims at a stall of 30 %
// of the TTL. If too little time is left for that, it comes as near as 16 renewals in
// that time can.
func (p Policy) RenewAfter(left time.Duration) time.Duration {
	untilTerm := left - p.Within(left).Grace
	return max(untilTerm-p.ttl/10*3, left/16)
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

// orderly returns the schedule for a stop that begins at term, under a lock that is still renewed.
func (p Policy) orderly(term Instant) Schedule {
	kill := term.Add(p.Notice())
	return Schedule{Term: term, Kill: kill, Fallback: kill.Add(maxLead)}
}
