package lease

import "time"

// Phase is where a lease is in its life. It starts as Held and changes exactly once.
type Phase uint8

// The phases of a lease.
const (
	Held         Phase = iota
	Released           // the holder gave it up
	Expired            // its deadline passed
	HoldExceeded       // it reached its maximum hold time
	Revoked            // the store no longer has it, or the manager closed
)

// State is the holder's view of one lease.
type State struct {
	policy *Policy
	phase  Phase
	ttl    time.Duration // the longest that was granted; renewals request it

	lastSent     Instant // when the last successful request was sent
	validUntil   Instant // the store certainly keeps the lease until then
	inDoubtUntil Instant // an unconfirmed renewal may keep it until then; 0 if there was none
	ttlEnd       Instant // without AutoRenew, the limit of validUntil; otherwise Never
	holdEnd      Instant // the end of the maximum hold time, or Never

	renewal schedule
}

// Acquire returns the state of a lease whose response arrived at now. It reports
// false if the lease had expired by then.
func (p *Policy) Acquire(t Term, now Instant) (State, bool) {
	if t.Deadline() <= now {
		return State{}, false
	}
	return p.start(t, t.Deadline(), now), true
}

func (p *Policy) start(t Term, validUntil, now Instant) State {
	s := State{policy: p, ttl: t.TTL, lastSent: t.Sent, validUntil: validUntil, ttlEnd: p.ttlEnd(t), holdEnd: Never}
	s.scheduleRenewal(now)
	return s
}

// ttlEnd returns how far background renewals may move the deadline of a lease that
// the user acquired or extended for this term.
func (p *Policy) ttlEnd(t Term) Instant {
	if p.AutoRenew {
		return Never
	}
	t.Age = 0
	return t.Deadline()
}

// Phase returns the phase as of the last transition. Call [State.Expire] first to
// take the current time into account.
func (s *State) Phase() Phase { return s.phase }

// Held reports whether the phase is Held.
func (s *State) Held() bool { return s.phase == Held }

// TTL returns the longest TTL that the store has granted.
func (s *State) TTL() time.Duration { return s.ttl }

// ValidUntil returns the time until which the store certainly keeps the lease.
func (s *State) ValidUntil() Instant { return s.validUntil }

// Deadline returns when the holder must stop: at ValidUntil, or at the end of the
// maximum hold time if that is earlier.
func (s *State) Deadline() Instant { return min(s.validUntil, s.holdEnd) }

// LimitHold ends the lease maxHold after from at the latest. The earliest limit
// wins, and a maxHold of zero sets none.
func (s *State) LimitHold(from Instant, maxHold time.Duration) {
	if maxHold > 0 {
		s.holdEnd = min(s.holdEnd, from+maxHold)
	}
}

// HoldLimited reports whether the lease has a maximum hold time.
func (s *State) HoldLimited() bool { return s.holdEnd != Never }

// End moves a held lease to a final phase. It reports false, and does nothing, if the
// lease has already ended.
func (s *State) End(final Phase) bool {
	if !s.Held() {
		return false
	}
	s.phase = final
	return true
}

// Expire ends a held lease whose deadline is not after now, and reports whether it did.
func (s *State) Expire(now Instant) bool {
	switch {
	case now < s.Deadline():
		return false
	case s.holdEnd <= s.validUntil:
		return s.End(HoldExceeded)
	}
	return s.End(Expired)
}

// Renew applies a successful renewal whose response arrived at now. It never shortens
// the lease. A response that arrives at or after the deadline, or after the lease has
// ended, does not revive the lease and only leaves it in doubt.
func (s *State) Renew(t Term, now Instant) {
	if !s.Held() || now >= s.Deadline() {
		s.MarkInDoubt(t.TTL, now)
		return
	}
	s.ttl = max(s.ttl, t.TTL)
	s.validUntil = max(s.validUntil, min(t.Deadline(), s.ttlEnd))
	s.lastSent = max(s.lastSent, t.Sent) // responses can arrive out of order
	s.renewal.failures = 0
	// An extension by less than the TTL does not replace the next automatic renewal.
	if t.TTL == s.ttl || !s.policy.AutoRenew {
		s.scheduleRenewal(now)
	}
}

// AllowExtension lets renewals move the deadline to the end of a term that the user
// requested. Call it before [State.Renew]. It matters only without AutoRenew.
func (s *State) AllowExtension(t Term) {
	s.ttlEnd = max(s.ttlEnd, s.policy.ttlEnd(t))
}

// MarkInDoubt records that the store may have renewed the lease for ttl, as late as
// now, although the deadline does not include that renewal.
func (s *State) MarkInDoubt(ttl time.Duration, now Instant) {
	s.inDoubtUntil = max(s.inDoubtUntil, now+ttl)
}

// InDoubtUntil returns until when an unconfirmed renewal may keep the lease in the
// store, or 0 if there was none.
func (s *State) InDoubtUntil() Instant { return s.inDoubtUntil }

// StoreExpiry returns when the store is expected to drop the lease if nobody releases
// it. Until then, a release is worth retrying.
func (s *State) StoreExpiry() Instant {
	return max(s.validUntil+DriftMargin(s.ttl), s.inDoubtUntil)
}

// ProtectedUntil returns how long a closed manager keeps the lease for a function
// that is still running: until its TTL ends. A session can be shorter than the TTL,
// but the backend keeps it alive while it is open.
func (s *State) ProtectedUntil() Instant {
	switch {
	case !s.policy.Sessions:
		return s.StoreExpiry()
	case s.policy.AutoRenew:
		return max(s.StoreExpiry(), s.lastSent+s.ttl)
	}
	return max(s.StoreExpiry(), s.ttlEnd+DriftMargin(s.ttl))
}
