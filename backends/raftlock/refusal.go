package raftlock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/formation"
	"github.com/go-dlm/dlm/backends/raftlock/internal/link"
	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/driver"
)

// refusal is why a node grants nothing. A nil *refusal means that it may grant.
type refusal = formation.Refusal

// isCopy reports whether the node has disconnected for good, because it runs on a copy
// of another member's data directory.
func (n *Node) isCopy() bool {
	r, _ := n.refusal.load()
	return r.HasCause(formation.Copy)
}

// currentRefusal returns nil if the node may grant locks.
func (n *Node) currentRefusal() *refusal {
	r, _ := n.refusal.load()
	outgrown := r.WhileAlone() && len(n.votersExcept(n.self.ID)) > 0
	if r != nil && !outgrown {
		return r
	}
	joinErr, _ := n.joinErr.load()
	r, _ = errors.AsType[*refusal](joinErr)
	return r
}

// awaitVerdict is currentRefusal, but first waits for the check of a starting node.
func (n *Node) awaitVerdict(ctx context.Context) *refusal {
	if n.currentRefusal().HasCause(formation.Starting) {
		checked := func(r *refusal) bool { return !r.HasCause(formation.Starting) }
		n.refusal.await(ctx, time.Now().Add(n.cfg.electionWait()), checked)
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
	mayRenew := !r.Conflict() && !r.HasCause(formation.Starting)
	if r == nil || !grants && mayRenew || n.ctx.Err() != nil {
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

func (n *Node) logVerdict(old, verdict *refusal) {
	switch {
	case verdict != nil && !verdict.Repeats(old):
		n.cfg.Logger.Error("refusing to grant locks", "reason", verdict)
	case verdict == nil && old != nil && !old.HasCause(formation.Starting):
		n.cfg.Logger.Info("granting locks again")
	}
}

// logPeers logs what the verdict leaves out. The library's logger drops repetitions.
func (n *Node) logPeers(verdict *refusal, responses, foreign []formation.Response) {
	for _, p := range foreign {
		if !verdict.Conflict() {
			n.libLog.Error("a listed peer belongs to another cluster; correct the peer list", "peer", p.Addr, "cluster", p.ClusterID)
		}
	}
	for _, p := range responses {
		if verdict.HasCause(formation.SilentPeer) && p.Err != nil && slices.Contains(n.cfg.Peers, p.Addr) {
			n.libLog.Error("cannot reach a listed peer", "peer", p.Addr, "error", p.Err)
		}
	}
}
