package group_test

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/group"
)

// view is what a client has learned about a primary, and keeps until its next check.
type view struct {
	term group.Term
	acks int
	open bool
}

// protocol is a way to make failovers safe.
type protocol interface {
	check(r *run, s *server) view
	// term is what a lock script compares with a client's view.
	term(s *server) group.Term
	// renewsInTerm reports whether an acknowledged renewal counts only in the view's term.
	renewsInTerm() bool
}

// identifying is the product's protocol. It runs the real rules.
type identifying struct{}

func (identifying) check(r *run, s *server) view {
	status, err := r.rules.Check(context.Background(), &session{run: r, server: s})
	if r.migrates && status.Remaining > 0 {
		status, err = r.rules.CheckAfter(context.Background(), &session{run: r, server: s}, r.opened[s])
	}
	if status.Open() && (r.opened[s].Term.ReplID != status.Term.ReplID || !r.idleClient) {
		r.opened[s] = status.Marker
	}
	return view{term: status.Term, acks: status.Acks, open: err == nil && status.Open()}
}

func (identifying) term(s *server) group.Term { return s.term() }

func (identifying) renewsInTerm() bool { return true }

// session does what lua/marker.lua and package server do.
type session struct {
	run    *run
	server *server
	stored group.Marker
}

var errReplica = errors.New("READONLY")

func (c *session) Read(context.Context) (group.Primary, group.Marker, error) {
	if !c.run.reach(c.server) {
		return group.Primary{}, group.Marker{}, errReplica
	}
	c.stored = c.server.marker
	return c.run.info(c.server), c.stored, nil
}

func (c *session) Identify(_ context.Context, replID string) (group.Identity, bool, error) {
	if !c.run.reach(c.server) {
		return group.Identity{}, false, errReplica
	}
	id := group.Identity{Addr: c.server.name}
	for _, l := range c.server.links {
		if !c.run.agesDenied {
			id.Ages = append(id.Ages, c.run.now.Sub(l.opened))
		}
	}
	return id, c.server.replID == replID, nil
}

func (c *session) Swap(_ context.Context, term group.Term, m group.Marker, wait int) (group.Swapped, error) {
	r, s := c.run, c.server
	if !r.reach(s) {
		return group.Swapped{}, errReplica
	}
	if s.term() != term || !s.marker.Equal(c.stored) {
		return group.Swapped{}, nil
	}
	s.marker, c.stored = m, m
	for _, member := range m.Members {
		r.admitted[member] = true
	}
	swapped, offset := group.Swapped{OK: true, Now: r.now}, r.write(s)
	if wait > 0 {
		r.reach(s)
		swapped.Acked = s.acked(term.ReplID, offset)
	}
	return swapped, nil
}

// counting is the protocol of release 7b5c4ac, which counted replicas without identifying
// them. It is kept to show that the model finds real holes.
type counting struct{}

type countingMarker struct {
	replID                  string
	full, partial, replicas int
	since                   time.Time
}

func (counting) term(s *server) group.Term { return group.Term{ReplID: s.replID, Full: s.full} }

func (counting) renewsInTerm() bool { return false }

func (p counting) check(r *run, s *server) view {
	if !r.reach(s) {
		return view{}
	}
	following := map[*server]bool{}
	for _, l := range s.links {
		if l.syncing || r.lag(l) <= 3 {
			following[l.replica] = true
		}
	}
	m := s.counts
	replicas := max(m.replicas, len(following))
	acks := max(r.rules.Replicas, (replicas+1)/2)
	resynced := s.full - m.full
	stayed := max(len(following)-resynced-(s.partial-m.partial), 0)
	if m.replID != s.replID || resynced > 0 && stayed < replicas-acks {
		m.since = time.Time{}
	}
	s.counts = countingMarker{s.replID, s.full, s.partial, replicas, m.since}
	if s.acked(s.replID, r.write(s)) >= acks && m.since.IsZero() {
		s.counts.since = r.now
		r.write(s)
	}
	since := s.counts.since
	return view{term: p.term(s), acks: acks, open: !since.IsZero() && r.now.Sub(since) >= r.rules.Pause}
}
