package sessionpool

import (
	"maps"
	"slices"
	"time"
)

// Member records which session a ticket is attached to. After a move with an
// unknown outcome there are several candidates. All of them are kept alive, and
// the weakest decides how long the ticket lasts.
//
// Set Ticket before the first use, and do not copy a Member after it.
type Member[D, T any] struct {
	Ticket  T
	session *Session[D, T]
	targets []*Session[D, T] // of moves with unknown outcomes
}

// Session returns the last confirmed session, which may have ended, or nil.
func (m *Member[D, T]) Session() *Session[D, T] { return m.session }

// Attach records that the ticket is attached to s and that no earlier move can
// still apply. Pass nil if the ticket is gone or its session is not in the pool.
func (m *Member[D, T]) Attach(s *Session[D, T]) {
	for _, old := range append(m.targets, m.session) {
		if old != nil {
			delete(old.members, m)
			old.lastUsed = time.Now()
		}
	}
	if m.session, m.targets = s, nil; s != nil {
		s.members[m] = struct{}{}
	}
}

// MayMoveTo records a move whose outcome is not known.
func (m *Member[D, T]) MayMoveTo(s *Session[D, T]) {
	if s != m.session && !slices.Contains(m.targets, s) {
		m.targets = append(m.targets, s)
		s.members[m] = struct{}{}
	}
}

// CancelMove records that the ticket has not moved to s, and cannot any more.
func (m *Member[D, T]) CancelMove(s *Session[D, T]) {
	if i := slices.Index(m.targets, s); i >= 0 {
		m.targets = slices.Delete(m.targets, i, i+1)
		delete(s.members, m)
	}
}

// Moving reports whether the ticket may have left its confirmed session.
func (m *Member[D, T]) Moving() bool { return len(m.targets) > 0 }

// Lasts reports whether [Session.Lasts] holds for every candidate.
func (m *Member[D, T]) Lasts(ttl time.Duration) bool {
	return m.session.Lasts(ttl) && !slices.ContainsFunc(m.targets, func(s *Session[D, T]) bool { return !s.Lasts(ttl) })
}

// Term returns the TTL and the age of the candidate that expires first. The
// ticket must have a session.
func (m *Member[D, T]) Term(at time.Time) (ttl, age time.Duration) {
	first := m.session
	for _, s := range m.targets {
		if s.Remaining(at) < first.Remaining(at) {
			first = s
		}
	}
	return first.TTL, first.Age(at)
}

// Pending records a ticket's guarded requests that had no response and may
// still apply. The zero value is empty.
type Pending[D, T any] struct {
	guards map[*Session[D, T]]int64 // the highest revision that a request compares
}

// Add records a request that compares the guard key of s.
func (p *Pending[D, T]) Add(s *Session[D, T]) {
	if p.guards == nil {
		p.guards = make(map[*Session[D, T]]int64)
	}
	p.guards[s] = s.Guard
}

// Any reports whether a request may still apply on a live session.
func (p *Pending[D, T]) Any() bool {
	maps.DeleteFunc(p.guards, func(s *Session[D, T], _ int64) bool { return s.ended })
	return len(p.guards) > 0
}

// Sessions returns the live sessions whose guard keys must be rewritten.
func (p *Pending[D, T]) Sessions() []*Session[D, T] {
	if !p.Any() {
		return nil
	}
	return slices.Collect(maps.Keys(p.guards))
}

// CutOff reports whether the guard key of s has been rewritten since the last request,
// which then cannot apply any more.
func (p *Pending[D, T]) CutOff(s *Session[D, T]) bool { return p.guards[s] < s.Guard }

// Resolve forgets the requests that a rewrite of the guard key at this revision
// has cut off. The caller must have read what they wrote before it.
func (p *Pending[D, T]) Resolve(s *Session[D, T], revision int64) {
	s.ObserveGuard(revision)
	if p.guards[s] < revision {
		delete(p.guards, s)
	}
}
