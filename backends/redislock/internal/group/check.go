package group

import (
	"context"
	"fmt"
	"time"
)

// maxUpdates limits how often one check updates the marker. It starts again whenever the
// term or another client has changed it.
const maxUpdates = 8

// Server is a primary. One value serves one check.
type Server interface {
	// Read returns the primary's state and its marker at one instant.
	Read(ctx context.Context) (Primary, Marker, error)
	// Identify reports false if it has reached a server with another replication ID.
	Identify(ctx context.Context, replID string) (Identity, bool, error)
	// Swap stores a marker if the term is unchanged, and the marker is the one that was last
	// read or stored. It then waits for a number of replicas, which may be 0.
	Swap(ctx context.Context, term Term, m Marker, wait int) (Swapped, error)
}

// Swapped is the result of [Server.Swap].
type Swapped struct {
	OK bool
	// Acked is how many replicas have acknowledged the marker.
	Acked int
	// Now is the time on the server's clock.
	Now time.Time
}

// Status says what a client may do on a primary for as long as a term lasts.
type Status struct {
	Term Term
	// Acks replicas must acknowledge each grant and renewal before the term ends.
	Acks int
	// Begun is false until a quorum has acknowledged the marker. Remaining is then the rest of the pause.
	Begun     bool
	Remaining time.Duration
	// Replicas is how many the group has. Nothing is granted if that is too many.
	Replicas int
	TooMany  bool
	// Alone is set if no replica is connected. The primary may then be unidentified.
	Alone bool

	// Quorum of the Members must be present. Absent are the listed servers that are not,
	// and Strangers are present but no members.
	Quorum                     int
	Members, Absent, Strangers []string

	// Marker is the one from which the status was derived.
	Marker Marker
}

// Open reports whether the primary may grant.
func (s Status) Open() bool { return s.Begun && s.Remaining == 0 && !s.TooMany }

// Present returns the number of members that are present.
func (s Status) Present() int { return len(without(s.Members, s.Absent...)) }

// TooManyReplicas explains the refusal of a group that is too large.
func (s Status) TooManyReplicas() string {
	return fmt.Sprintf("the primary has %d replicas, and a restart without data would make it forget that; "+
		"set replicas=%d (Options.Replicas) on all clients", s.Replicas, s.Replicas/2)
}

// Check brings a primary's marker up to date and returns its status.
func (r Rules) Check(ctx context.Context, s Server) (Status, error) {
	return r.CheckAfter(ctx, s, Marker{})
}

// CheckAfter is [Rules.Check] for a primary whose marker has been replaced, as happens when
// cluster slots migrate. Former is the marker of an earlier status that was open. If a quorum
// of its members has followed the primary since then, the new marker needs no pause.
func (r Rules) CheckAfter(ctx context.Context, s Server, former Marker) (Status, error) {
	p, m, err := s.Read(ctx)
	for i := 0; err == nil && i < maxUpdates && (r.outdated(p, m) || r.mayInherit(p, m, former)); i++ {
		term, before := p.Term, m
		if err := r.update(ctx, s, p, m, former); err != nil {
			return Status{}, err
		}
		p, m, err = s.Read(ctx)
		if p.Term == term && m.Equal(before) {
			break
		}
	}
	if err != nil {
		return Status{}, err
	}
	return r.status(p, m), nil
}

// update stops without an error if the term or the marker changes meanwhile.
func (r Rules) update(ctx context.Context, s Server, p Primary, m, former Marker) error {
	id, ok, err := s.Identify(ctx, p.Term.ReplID)
	if err != nil || !ok {
		return err
	}
	m = r.propose(p, id, m)
	swapped, err := s.Swap(ctx, p.Term, m, p.Online)
	if err != nil || !swapped.OK {
		return err
	}
	p.Now = swapped.Now // ages must count back from a time after they were read
	m = r.confirm(p, id, m, swapped.Acked)
	m.Since = r.inheritedSince(p, m, former, swapped.Acked)
	_, err = s.Swap(ctx, p.Term, m, 0)
	return err
}

// Preview returns the status that [Rules.Check] would find if all live replicas responded.
func (r Rules) Preview(p Primary, id Identity, m Marker) Status {
	for range maxUpdates {
		m = r.confirm(p, id, r.propose(p, id, m), len(p.live()))
	}
	return r.status(p, m)
}

func (r Rules) status(p Primary, m Marker) Status {
	s := Status{
		Term: p.Term, Acks: r.acks(p, m), Replicas: max(len(p.live()), len(m.listed())-1), Alone: len(p.Replicas) == 0,
		Quorum: r.quorum(m), Members: m.Members, Absent: without(m.listed(), m.present(p)...), Strangers: without(m.present(p), m.Members...),
		Marker: m,
	}
	s.Remaining, s.Begun = r.remaining(p, m)
	if len(m.Members) == 0 {
		s.Replicas = max(s.Replicas, m.older.replicas)
	}
	s.TooMany = s.Replicas > r.MaxReplicas()
	return s
}
