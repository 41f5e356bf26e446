package lease_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/lease"
)

func TestAcquireCountsFromRequest(t *testing.T) {
	term := lease.Term{Sent: 100 * sec, TTL: 30 * sec}
	for _, response := range []lease.Instant{100 * sec, 104 * sec, deadline - 1} {
		s := acquireTerm(t, policy(), term, response)
		equal(t, fmt.Sprint("deadline after a response at ", response), s.Deadline(), deadline)
		equal(t, "phase", s.Phase(), lease.Held)
		equal(t, "TTL", s.TTL(), 30*sec)
	}
	if _, ok := policy().Acquire(term, deadline); ok {
		t.Error("a response at the deadline was accepted")
	}
}

func TestExpire(t *testing.T) {
	for _, tt := range []struct {
		name     string
		maxHolds []time.Duration
		at       lease.Instant
		want     lease.Phase
	}{
		{"no limit", []time.Duration{0}, deadline, lease.Expired},
		{"limit after the deadline", []time.Duration{time.Minute}, deadline, lease.Expired},
		{"limit at the deadline", []time.Duration{deadline - 100*sec}, deadline, lease.HoldExceeded},
		{"earliest of several limits", []time.Duration{9 * sec, 5 * sec, 7 * sec, 0}, 105 * sec, lease.HoldExceeded},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := acquire(t)
			for _, d := range tt.maxHolds {
				s.LimitHold(100*sec, d)
			}
			equal(t, "HoldLimited", s.HoldLimited(), tt.maxHolds[0] > 0)
			equal(t, "Deadline", s.Deadline(), tt.at)
			equal(t, "ValidUntil", s.ValidUntil(), deadline)
			equal(t, "Expire just before the deadline", s.Expire(tt.at-1), false)
			equal(t, "Expire at the deadline", s.Expire(tt.at), true)
			equal(t, "second Expire", s.Expire(tt.at), false)
			equal(t, "phase", s.Phase(), tt.want)
		})
	}
}

func TestEndIsFinal(t *testing.T) {
	finals := []lease.Phase{lease.Released, lease.Expired, lease.HoldExceeded, lease.Revoked}
	for _, final := range finals {
		s := acquire(t)
		equal(t, "End", s.End(final), true)
		for _, other := range finals {
			equal(t, "second End", s.End(other), false)
		}
		s.Renew(lease.Term{Sent: 110 * sec, TTL: time.Minute}, 111*sec)
		equal(t, "Expire", s.Expire(lease.Never), false)
		equal(t, "phase", s.Phase(), final)
		equal(t, "Held", s.Held(), false)
		equal(t, "deadline", s.Deadline(), deadline)
		equal(t, "InDoubtUntil", s.InDoubtUntil(), 171*sec)
	}
}

func TestRenew(t *testing.T) {
	for _, tt := range []struct {
		name                   string
		term                   lease.Term
		now                    lease.Instant
		deadline, ttl, inDoubt time.Duration
	}{
		{"immediate response", lease.Term{Sent: 110 * sec, TTL: 30 * sec}, 110 * sec, 139_699 * ms, 30 * sec, 0},
		{"slow response", lease.Term{Sent: 110 * sec, TTL: 30 * sec}, 114 * sec, 139_699 * ms, 30 * sec, 0},
		{"response just in time", lease.Term{Sent: 110 * sec, TTL: 30 * sec}, deadline - 1, 139_699 * ms, 30 * sec, 0},
		{"response at the deadline", lease.Term{Sent: 110 * sec, TTL: 30 * sec}, deadline, deadline, 30 * sec, deadline + 30*sec},
		{"older session", lease.Term{Sent: 110 * sec, TTL: 30 * sec, Age: 4 * sec}, 110 * sec, 135_699 * ms, 30 * sec, 0},
		{"longer TTL", lease.Term{Sent: 110 * sec, TTL: 100 * sec}, 110 * sec, 208_999 * ms, 100 * sec, 0},
		{"shorter TTL", lease.Term{Sent: 110 * sec, TTL: sec}, 110 * sec, deadline, 30 * sec, 0},
		{"shorter TTL that ends later", lease.Term{Sent: 125 * sec, TTL: 10 * sec}, 125 * sec, 134_899 * ms, 30 * sec, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := acquire(t)
			s.Renew(tt.term, tt.now)
			equal(t, "deadline", s.Deadline(), tt.deadline)
			equal(t, "TTL", s.TTL(), tt.ttl)
			equal(t, "InDoubtUntil", s.InDoubtUntil(), tt.inDoubt)
		})
	}
}

func TestRenewDoesNotPassHoldLimit(t *testing.T) {
	s := acquire(t)
	s.LimitHold(100*sec, 35*sec)
	s.Renew(lease.Term{Sent: 110 * sec, TTL: 30 * sec}, 110*sec)
	equal(t, "deadline", s.Deadline(), 135*sec)
}

// Without AutoRenew, a lease on a 20s session is renewed up to its TTL and no further.
func TestShortSessionWithoutAutoRenew(t *testing.T) {
	term := func(sent lease.Instant) lease.Term { return lease.Term{Sent: sent, TTL: 30 * sec, Age: 10 * sec} }
	s := acquireTerm(t, policy(manual, sessions), term(100*sec), 100*sec)
	equal(t, "first deadline", s.Deadline(), 119_699*ms)
	equal(t, "first renewal", s.RenewAt(), 100*sec+19_699*ms/6)

	s.Renew(term(115*sec), 115*sec)
	equal(t, "deadline after the renewal", s.Deadline(), deadline)
	equal(t, "second renewal", s.RenewAt(), lease.Never)

	s.AllowExtension(term(120 * sec))
	s.AllowExtension(lease.Term{Sent: 120 * sec, TTL: sec}) // does not shorten
	s.Renew(term(120*sec), 120*sec)
	equal(t, "deadline after the extension", s.Deadline(), 139_699*ms)
	s.Renew(term(135*sec), 135*sec)
	equal(t, "last deadline", s.Deadline(), 149_699*ms)
}

func TestStoreExpiry(t *testing.T) {
	s := acquire(t)
	equal(t, "StoreExpiry", s.StoreExpiry(), 130*sec)
	s.MarkInDoubt(time.Minute, 110*sec)
	s.MarkInDoubt(sec, 111*sec)
	equal(t, "StoreExpiry with a renewal in doubt", s.StoreExpiry(), 170*sec)
	equal(t, "deadline with a renewal in doubt", s.Deadline(), deadline)
}

func TestProtectedUntil(t *testing.T) {
	for name, tt := range map[string]struct {
		policy        *lease.Policy
		want, inDoubt lease.Instant
	}{
		"no sessions":                {policy(), 125 * sec, 200 * sec},
		"sessions":                   {policy(sessions), 135 * sec, 200 * sec},
		"sessions without AutoRenew": {policy(sessions, manual), 130 * sec, 200 * sec},
	} {
		s := acquireTerm(t, tt.policy, lease.Term{Sent: 100 * sec, TTL: 30 * sec, Age: 10 * sec}, 100*sec)
		s.Renew(lease.Term{Sent: 105 * sec, TTL: 30 * sec, Age: 10 * sec}, 106*sec)
		equal(t, name, s.ProtectedUntil(), tt.want)
		s.MarkInDoubt(90*sec, 110*sec)
		equal(t, name+", in doubt", s.ProtectedUntil(), tt.inDoubt)
	}
}
