package lease

import (
	"time"

	"github.com/go-dlm/dlm/internal/pace"
)

// minRetry is the shortest delay before a renewal is retried, and the shortest timeout
// of a request for a held lease.
const minRetry = 5 * time.Millisecond

// schedule is the plan for a lease's next renewal.
type schedule struct {
	at       Instant       // or Never
	slack    time.Duration // from the first attempt to the deadline
	failures int           // consecutive
	stopped  bool
}

// scheduleRenewal plans the renewal that follows a successful request.
func (s *State) scheduleRenewal(now Instant) {
	p := s.policy
	// A session can be shorter than the TTL. Even without AutoRenew, its lease is
	// renewed until the deadline covers the whole TTL.
	partial := p.Sessions && s.validUntil < s.ttlEnd
	if s.renewal.stopped || !p.AutoRenew && !partial {
		s.renewal.at = Never
		return
	}
	interval := p.Interval(s.ttl)
	at := s.lastSent + interval - time.Duration(p.Haste*float64(interval/10))
	// Less than the TTL can remain. If the interval would use more than half of that, the
	// renewal is sent sooner. An interval that the user chose need only fit.
	left := s.validUntil - now
	latest := now + left/2
	if p.RenewInterval != 0 {
		latest = now + left/10*9
	}
	if at > latest {
		at = now + p.shortInterval(left)
	}
	s.renewal.at, s.renewal.slack = at, s.validUntil-at
}

// shortInterval returns the time until the renewal of a lease that has only left remaining.
// It keeps two thirds for retries, as with a whole TTL. A short session limits every lease
// and not just one, so the longest stall that its locks survive is what is kept here. It
// therefore keeps five sixths, which is about as often as its backend sends a heartbeat anyway.
func (p *Policy) shortInterval(left time.Duration) time.Duration {
	if p.Sessions {
		return left / 6
	}
	return left / 3
}

// renewBy moves a planned renewal forward to at, unless it is due earlier.
func (s *State) renewBy(at Instant) {
	if s.renewal.at != Never && at < s.renewal.at {
		s.renewal.at, s.renewal.slack = at, s.validUntil-at
	}
}

// RenewalFailed records a renewal that failed at now, and schedules the retry. Retries
// back off, but become more frequent as the deadline approaches.
func (s *State) RenewalFailed(now Instant) {
	s.renewal.failures++
	if s.renewal.at == Never {
		return
	}
	delay := min(s.policy.Backoff(s.renewal.failures), pace.Jitter((s.validUntil-now)/8, s.policy.Rand))
	s.renewal.at = now + max(delay, minRetry)
}

// StopRenewal cancels all further automatic renewals.
func (s *State) StopRenewal() {
	s.renewal.stopped, s.renewal.at = true, Never
}

// RenewAt returns when the next automatic renewal is due, or Never.
func (s *State) RenewAt() Instant { return s.renewal.at }

// JoinsBatch reports whether the renewal is due so soon after now that it should be
// sent with a batch that leaves anyway.
func (s *State) JoinsBatch(now Instant) bool {
	return s.renewal.at <= now+s.policy.Interval(s.ttl)/4
}

// Failures returns the number of failed renewals since the last successful one.
func (s *State) Failures() int { return s.renewal.failures }

// Slack returns the time from the first attempt of the next renewal to ValidUntil.
func (s *State) Slack() time.Duration { return s.renewal.slack }

// RenewalPatience returns how long to wait, from now, for the response to an automatic
// renewal before repeating it. The store is known to be at least this slow. Half of the
// time until the deadline is left for the repetition, except near the deadline: there
// more and more requests would only add to the load that delays the first.
func (s *State) RenewalPatience(now Instant, slow time.Duration) time.Duration {
	limit := max((s.validUntil-now)/2, s.renewal.slack/16, minRetry)
	return pace.Patience(slow, min(s.policy.CallTimeout, limit), limit)
}

// ExtendTimeout returns the timeout of an extension that the user requests at now, at
// most limit. The request blocks automatic renewals, so it leaves time for one before
// the deadline.
func (s *State) ExtendTimeout(now Instant, limit time.Duration) time.Duration {
	if !s.policy.AutoRenew || s.renewal.at == Never {
		return limit
	}
	return min(limit, max((s.validUntil-now)/4*3, minRetry))
}

// DowngradeTimeout returns the timeout of a downgrade request that is sent at now. It
// leaves time for a renewal and a retry. The caller applies CallTimeout as well.
func (s *State) DowngradeTimeout(now Instant) time.Duration {
	return max((s.validUntil-now)/4, minRetry)
}
