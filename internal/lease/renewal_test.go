package lease_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/lease"
)

func TestFirstRenewal(t *testing.T) {
	for _, tt := range []struct {
		name      string
		policy    *lease.Policy
		age       time.Duration
		now, want lease.Instant
	}{
		{"a third of the TTL", policy(), 0, 100 * sec, 110 * sec},
		{"counted from the request", policy(), 0, 104 * sec, 110 * sec},
		{"overdue after a slow response", policy(), 0, 115 * sec, 110 * sec},
		{"jitter of a tenth", policy(jittered), 0, 100 * sec, 109 * sec},
		{"a third of a short rest", policy(), 19_699 * ms, 104 * sec, 106 * sec},
		{"a sixth of a short session", policy(sessions), 19_699 * ms, 104 * sec, 105 * sec},
		{"chosen interval", policy(every(2 * sec)), 0, 100 * sec, 102 * sec},
		{"chosen interval that just fits", policy(every(9 * sec)), 19_699 * ms, 100 * sec, 109 * sec},
		{"chosen interval that does not fit", policy(every(9*sec + 1)), 19_699 * ms, 100 * sec, 100*sec + 10*sec/3},
		{"without AutoRenew", policy(manual), 10 * sec, 100 * sec, lease.Never},
		{"without AutoRenew on a new session", policy(manual, sessions), 0, 100 * sec, lease.Never},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := acquireTerm(t, tt.policy, lease.Term{Sent: 100 * sec, TTL: 30 * sec, Age: tt.age}, tt.now)
			equal(t, "RenewAt", s.RenewAt(), tt.want)
			if tt.want != lease.Never {
				equal(t, "Slack", s.Slack(), deadline-tt.age-tt.want)
			}
		})
	}
}

func TestNextRenewal(t *testing.T) {
	for ttl, want := range map[time.Duration]lease.Instant{
		30 * sec:   115 * sec,
		90 * sec:   135 * sec,
		30*sec - 1: 110 * sec, // a shorter extension leaves the schedule
	} {
		s := acquire(t)
		s.Renew(lease.Term{Sent: 105 * sec, TTL: ttl}, 107*sec)
		equal(t, fmt.Sprint("RenewAt after a renewal for ", ttl), s.RenewAt(), want)
	}
}

func TestShortExtensionResumesSessionRenewal(t *testing.T) {
	s := acquire(t, manual, sessions)
	term := lease.Term{Sent: 125 * sec, TTL: 20 * sec, Age: 9799 * ms}
	s.AllowExtension(term)
	s.Renew(term, 125*sec)
	equal(t, "deadline", s.Deadline(), 135*sec)
	equal(t, "RenewAt", s.RenewAt(), 125*sec+10*sec/6)
}

func TestRenewalRetry(t *testing.T) {
	for _, tt := range []struct {
		name       string
		policy     option
		failures   int
		left, want time.Duration
	}{
		{"first failure", every(0), 1, 16 * sec, 50 * ms},
		{"backoff", every(0), 4, 16 * sec, 400 * ms},
		{"an eighth of the rest", every(0), 10, 4 * sec, 500 * ms},
		{"with jitter", jittered, 10, 4 * sec, 250*ms + 1},
		{"minimum", every(0), 1, 8 * ms, 5 * ms},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, now := acquire(t, tt.policy), deadline-tt.left
			slack := s.Slack()
			for range tt.failures {
				s.RenewalFailed(now)
			}
			equal(t, "delay", s.RenewAt()-now, tt.want)
			equal(t, "Failures", s.Failures(), tt.failures)
			equal(t, "deadline", s.Deadline(), deadline)
			equal(t, "Slack", s.Slack(), slack)
			s.Renew(lease.Term{Sent: now, TTL: 30 * sec}, now)
			equal(t, "Failures after a success", s.Failures(), 0)
		})
	}
}

func TestFailedExtensionIsNotRetried(t *testing.T) {
	s := acquire(t, manual)
	s.RenewalFailed(110 * sec)
	equal(t, "RenewAt", s.RenewAt(), lease.Never)
}

func TestStopRenewal(t *testing.T) {
	s := acquire(t)
	s.StopRenewal()
	equal(t, "RenewAt", s.RenewAt(), lease.Never)
	s.RenewalFailed(110 * sec)
	equal(t, "RenewAt after a failure", s.RenewAt(), lease.Never)
	s.Renew(lease.Term{Sent: 110 * sec, TTL: 30 * sec}, 110*sec)
	equal(t, "RenewAt after a success", s.RenewAt(), lease.Never)
	equal(t, "ExtendTimeout", s.ExtendTimeout(s.Deadline()-sec, 5*sec), 5*sec)
}

func TestJoinsBatch(t *testing.T) {
	s := acquire(t)
	equal(t, "a quarter of the interval early", s.JoinsBatch(107_500*ms), true)
	equal(t, "earlier", s.JoinsBatch(107_500*ms-1), false)
}

func TestTimeouts(t *testing.T) {
	for _, tt := range []struct{ left, renewal, extend, downgrade time.Duration }{
		{28 * sec, 5 * sec, 5 * sec, 7 * sec},
		{4 * sec, 2 * sec, 3 * sec, sec},
		{4 * ms, 19_699 * ms / 16, 5 * ms, 5 * ms},
	} {
		t.Run(tt.left.String(), func(t *testing.T) {
			s, now := acquire(t), deadline-tt.left
			equal(t, "RenewalPatience", s.RenewalPatience(now, 0), tt.renewal)
			equal(t, "ExtendTimeout", s.ExtendTimeout(now, 5*sec), tt.extend)
			equal(t, "DowngradeTimeout", s.DowngradeTimeout(now), tt.downgrade)
			s = acquireTerm(t, policy(manual, sessions), lease.Term{Sent: 100 * sec, TTL: 30 * sec, Age: 1}, 100*sec)
			equal(t, "ExtendTimeout without AutoRenew", s.ExtendTimeout(now, 5*sec), 5*sec)
		})
	}
}

func TestRenewalPatienceGrowsWithLatency(t *testing.T) {
	for slow, want := range map[time.Duration]time.Duration{2 * sec: 5 * sec, 4 * sec: 8 * sec, time.Minute: 10 * sec} {
		s := acquire(t)
		equal(t, "patience with a latency of "+slow.String(), s.RenewalPatience(deadline-20*sec, slow), want)
	}
}
