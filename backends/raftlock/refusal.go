package raftlock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/link"
	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/driver"
)

// refusal is why a node grants nothing until an operator or a peer acts. Releases
// and reads are always served.
type refusal struct {
	kind       error  // ErrSplitCluster or ErrNoLeader
	cause, fix string // without names or addresses
	detail     string
	leases     string // what the node's cluster still has out, if that matters
	conflict   bool   // other holders may exist, so renewals are refused too
	whileAlone bool   // it ends when the cluster gets a second voter
	mayGrow    bool   // the cluster admits new members
	excluded   bool   // the node can never have a leader again
}

// errChecking is the refusal of a node that has just started. Calls wait for its end.
var errChecking = &refusal{
	kind: ErrSplitCluster, cause: "it has just started, and is checking for other clusters", fix: "Try again.", whileAlone: true,
}

func (r *refusal) Error() string { return "raftlock: " + r.sentences(r.detail, r.fix, r.leases) }

// Public returns the cause and the fix, for callers without credentials.
func (r *refusal) Public() string { return r.sentences(r.fix) }

func (r *refusal) sentences(rest ...string) string {
	rest = slices.DeleteFunc(rest, func(s string) bool { return s == "" })
	return "the node grants no locks: " + r.cause + ". " + strings.Join(rest, " ")
}

func (r *refusal) Unwrap() error { return r.kind }

func (r *refusal) finding(node string) driver.Finding {
	return driver.Finding{
		Check: "membership", Server: node, Severity: driver.SeverityCritical, Detail: r.sentences(r.detail, r.leases), Fix: r.fix,
	}
}

// setRefusal publishes and logs a verdict. Only watchPeers calls it.
func (n *Node) setRefusal(r *refusal) {
	old, _ := n.refusal.load()
	if old == r || old != nil && r != nil && *old == *r {
		return
	}
	n.refusal.store(r)
	countsDown := old != nil && r != nil && strings.HasPrefix(old.leases, hasLeases) && strings.HasPrefix(r.leases, hasLeases)
	switch {
	case r == nil && old != errChecking:
		n.cfg.Logger.Info("granting locks again")
	case r == nil:
	case old == nil || old.cause != r.cause || old.detail != r.detail || old.leases != r.leases && !countsDown:
		n.cfg.Logger.Error("refusing to grant locks", "reason", r)
	}
}

// currentRefusal returns nil if the node may grant locks.
func (n *Node) currentRefusal() *refusal {
	if r, _ := n.refusal.load(); r != nil && (!r.whileAlone || len(n.votersExcept(n.self.ID)) == 0) {
		return r
	}
	joinErr, _ := n.joinErr.load()
	r, _ := errors.AsType[*refusal](joinErr)
	return r
}

// awaitVerdict is currentRefusal, but first waits for the check of a starting node.
func (n *Node) awaitVerdict(ctx context.Context) *refusal {
	if n.currentRefusal() == errChecking {
		n.refusal.await(ctx, time.Now().Add(n.cfg.electionWait()), func(r *refusal) bool { return r != errChecking })
	}
	return n.currentRefusal()
}

// awaitUplinkFor is awaitUplink for steps that a refusal may forbid.
func (n *Node) awaitUplinkFor(ctx context.Context, deadline time.Time, ops ...state.Op) (*link.Client, error) {
	if err := n.permit(ctx, ops); err != nil {
		return nil, err
	}
	client, err := n.awaitUplink(ctx, deadline)
	return client, cmp.Or(n.permit(ctx, ops), err) // the verdict may have changed meanwhile
}

// permit returns an error if the node must not serve these steps.
func (n *Node) permit(ctx context.Context, ops []state.Op) error {
	var grants, renews bool
	for i := range ops {
		kind := ops[i].Kind
		grants = grants || kind == state.Acquire || kind == state.AcquireAll || kind == state.Resize
		renews = renews || kind == state.Extend
	}
	if !grants && !renews {
		return nil
	}
	r := n.awaitVerdict(ctx)
	if r == nil || !grants && !r.conflict && r != errChecking || n.ctx.Err() != nil {
		return nil
	}
	if ctx.Err() != nil {
		return &driver.UnreachableError{Err: fmt.Errorf("%w: %w", r, ctx.Err())}
	}
	return &driver.UnreachableError{Err: r}
}

// problem says what keeps this node from serving, apart from a missing leader.
func (n *Node) problem() string {
	if r := n.currentRefusal(); r != nil {
		return strings.TrimPrefix(r.Error(), "raftlock: ")
	}
	if err, _ := n.joinErr.load(); err != nil && !n.Stats().HasLeader {
		return "the node is waiting to join the cluster: " + err.Error()
	}
	return ""
}
