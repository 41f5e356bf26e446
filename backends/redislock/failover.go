package redislock

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/group"
	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// This file applies the rules of Options.SafeFailover, which package group explains.
//
// One marker per primary lists the group's members and records when the pause began. Lock
// scripts cannot read it, because it is in another cluster slot. Instead they receive the
// term in which the client saw the pause end, and grant only while that term lasts
// (lua/pause.lua). An acknowledgement counts only in the term that the client has checked.

const (
	// maxTermChanges limits how often one call is repeated because the term has changed.
	maxTermChanges = 3
	// checkPatience is added to the replica timeout. For that long a call waits for another
	// call's check, which may be on a dead connection, before it makes its own.
	checkPatience = time.Second
)

// term is what the client knows about one primary. The zero value applies without SafeFailover.
type term struct{ group.Status }

// failoverGuard tracks the term of each primary. A nil guard tracks nothing.
type failoverGuard struct {
	conn *server.Conn

	mu sync.Mutex
	// Both maps are keyed by cluster node.
	terms  map[string]term
	checks map[string]*termCheck // those in progress
	// opened has the last marker whose pause was over, by the address that its primary reports.
	// While slots migrate, a check can reach another primary than the node that it was meant for.
	opened map[string]storedMarker
}

// storedMarker is a marker and the name of its key.
type storedMarker struct {
	key    string
	marker group.Marker
}

// termCheck is a check that concurrent calls share. Its result is set before done is closed.
type termCheck struct {
	done chan struct{}
	term term
	err  error
}

func newFailoverGuard(conn *server.Conn) *failoverGuard {
	return &failoverGuard{
		conn:   conn,
		terms:  make(map[string]term),
		checks: make(map[string]*termCheck),
		opened: make(map[string]storedMarker),
	}
}

// apply makes a call grant only in an open term, and wait for that term's quorum.
func (g *failoverGuard) apply(call server.Call, t term) server.Call {
	if g == nil {
		return call
	}
	if t.Open() {
		call = t.confirming(call)
	}
	call.Args = append(call.Args[:len(call.Args):len(call.Args)], call.Term)
	call.Ack = call.Ack && t.Open()
	return call
}

// confirming makes a call wait for the term's quorum.
func (t term) confirming(call server.Call) server.Call {
	call.Term, call.MinAcks = t.Term.String(), t.Acks
	return call
}

// sameQuorum reports whether two terms need the same acknowledgements.
func (t term) sameQuorum(other term) bool { return t.Term == other.Term && t.Acks == other.Acks }

// pausedError is the refusal of a script that was not given the primary's current term.
type pausedError struct{ held *driver.HeldError }

func (pausedError) Error() string { return "redislock: grants are paused" }

// grantInTerm calls grant with the term of the key's primary, and again if that has changed.
func grantInTerm[T any](ctx context.Context, g *failoverGuard, req driver.Request, grant func(term) (T, error)) (none T, _ error) {
	if g == nil {
		return grant(term{})
	}
	t, err := g.termOf(ctx, req.Key, term.Open)
	if err != nil {
		return none, err
	}
	enqueued := false
	for changes := 0; ; changes++ {
		if t.TooMany && !enqueued {
			return none, server.Permanent(server.ProblemFailover, nil, t.TooManyReplicas())
		}
		result, err := grant(t)
		paused, isPaused := errors.AsType[pausedError](err)
		rolledBack := server.ProblemOf(err) == server.ProblemAcknowledgement && errors.Is(err, driver.ErrNotApplied)
		if isPaused && !t.Open() {
			return none, t.refusal(req, paused.held, t.pause())
		}
		if isPaused || rolledBack {
			next, checkErr := g.termOf(ctx, req.Key, never)
			if checkErr == nil && changes < maxTermChanges && (isPaused || !next.sameQuorum(t)) {
				t, enqueued = next, enqueued || isPaused && req.Enqueue
				continue
			}
			if isPaused {
				cause := &server.Error{Problem: server.ProblemFailover, Detail: "grants are paused until the new primary is identified", Err: checkErr}
				return none, next.refusal(req, paused.held, cause)
			}
		}
		if enqueued && errors.Is(err, driver.ErrNotApplied) {
			return none, errors.New(err.Error()) // an earlier attempt has left a ticket
		}
		return result, err
	}
}

// renewInTerm makes a call that renews locks, and again if the term has changed. The check
// of a new term also begins its pause, before anyone asks for a grant.
func (b *Backend) renewInTerm(ctx context.Context, key string, call server.Call) (*server.Reply, error) {
	if b.failover == nil {
		return b.conn.Do(ctx, call)
	}
	t, err := b.failover.current(ctx, key)
	if err != nil {
		return nil, err
	}
	for changes := 0; ; changes++ {
		reply, err := b.conn.Do(ctx, t.confirming(call))
		if err != nil || reply.Unacked == nil || changes == maxTermChanges {
			return reply, err
		}
		next, err := b.failover.check(ctx, reply.Node) // a migrating slot has two nodes
		if err != nil || next.sameQuorum(t) {
			return reply, nil
		}
		t = next
	}
}

func never(term) bool { return false }

// termOf returns the term of a key's primary. It checks it unless the known one is usable.
func (g *failoverGuard) termOf(ctx context.Context, key string, usable func(term) bool) (term, error) {
	node, err := g.conn.NodeOf(ctx, key)
	if err != nil {
		return term{}, err
	}
	g.mu.Lock()
	t, known := g.terms[node]
	g.mu.Unlock()
	if known && usable(t) {
		return t, nil
	}
	return g.check(ctx, node)
}

// current returns the last known term, for a call that works during a pause.
func (g *failoverGuard) current(ctx context.Context, key string) (term, error) {
	if g == nil {
		return term{}, nil
	}
	return g.termOf(ctx, key, func(term) bool { return true })
}

// check joins the check of a primary that is in progress, or makes one.
func (g *failoverGuard) check(ctx context.Context, node string) (term, error) {
	g.mu.Lock()
	c, running := g.checks[node]
	if !running {
		c = &termCheck{done: make(chan struct{})}
		g.checks[node] = c
	}
	g.mu.Unlock()
	if running {
		select {
		case <-c.done:
			if c.err == nil {
				return c.term, nil
			}
		case <-time.After(g.conn.ReplicaTimeout + checkPatience):
		case <-ctx.Done():
		}
		return g.checkAlone(ctx, node)
	}
	c.term, c.err = g.checkAlone(ctx, node)
	g.mu.Lock()
	delete(g.checks, node)
	g.mu.Unlock()
	close(c.done)
	return c.term, c.err
}

// checkAlone updates a primary's marker, and records its term.
func (g *failoverGuard) checkAlone(ctx context.Context, node string) (term, error) {
	key, err := g.conn.MarkerKey(ctx, node)
	if err != nil {
		return term{}, err
	}
	status, err := g.checkMarker(ctx, key)
	// If the key has migrated, the check was redirected to another shard. The cluster client
	// then reloads its slot map only in the background, whereas Primaries waits for that.
	if err == nil && g.conn.Cluster != nil && g.primaryChanged(node, status) {
		_, _ = g.conn.Primaries(ctx) // on failure, the old map stays
	}
	if current, keyErr := g.conn.MarkerKey(ctx, node); keyErr == nil && current != key {
		key = current
		status, err = g.checkMarker(ctx, key)
	}
	if err != nil {
		return term{}, storeerr.NotApplied(err) // the marker is no effect of the caller's request
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if status.Open() {
		g.opened[status.Marker.Primary] = storedMarker{key, status.Marker}
	}
	g.terms[node] = term{status}
	return term{status}, nil
}

// primaryChanged reports whether a check has reached another primary than the node's last check.
func (g *failoverGuard) primaryChanged(node string, status group.Status) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	last, known := g.terms[node]
	return known && last.Term.ReplID != status.Term.ReplID
}

// checkMarker updates the marker in a key. A primary's marker gets another key when cluster
// slots migrate, and then takes over from the one that the client saw last.
func (g *failoverGuard) checkMarker(ctx context.Context, key string) (group.Status, error) {
	rules := g.conn.Rules()
	status, err := rules.Check(ctx, g.conn.Group(key))
	if err != nil || status.Remaining == 0 {
		return status, err
	}
	g.mu.Lock()
	former, known := g.opened[status.Marker.Primary]
	g.mu.Unlock()
	if !known || former.key == key {
		return status, nil
	}
	return rules.CheckAfter(ctx, g.conn.Group(key), former.marker)
}

// pause says why the primary grants nothing.
func (t term) pause() *server.Error {
	detail := "grants are paused after a failover, a restart or the first use of this primary"
	switch {
	case t.TooMany:
		detail = t.TooManyReplicas()
	case t.Begun:
		detail += fmt.Sprintf(", for another %v", t.Remaining.Round(time.Millisecond))
	case t.Alone:
		detail += ", and no majority follows it yet (it has no replica)"
	case len(t.Absent) == 0:
		detail += fmt.Sprintf(", and no majority follows it yet (it needs %d servers of %s)", t.Quorum, strings.Join(t.Members, " "))
	default:
		detail += fmt.Sprintf(", and no majority follows it yet (it needs %d servers of %s; missing: %s; see dlm doctor)",
			t.Quorum, strings.Join(t.Members, " "), strings.Join(t.Absent, " "))
	}
	return &server.Error{Problem: server.ProblemFailover, Detail: detail}
}

// refusal is the error of a request that the pause has refused. A waiter keeps its ticket.
// Anyone else must not conclude that the key has a holder.
func (t term) refusal(req driver.Request, held *driver.HeldError, cause *server.Error) error {
	switch {
	case req.Enqueue:
		held.Reason, held.Remaining = cause.Detail, max(held.Remaining, t.Remaining)
		return held
	case held.Holder != "" && req.Limit == 1 && req.Mode == driver.Exclusive:
		return held
	}
	return storeerr.NotApplied(cause)
}
