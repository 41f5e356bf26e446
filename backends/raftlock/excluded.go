package raftlock

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/go-dlm/dlm/driver"
)

// This file detects that a node can never have a leader again, although its peers
// have one. Starting more nodes or merging clusters does not help such a node.

const startEmpty = "Stop this node. To use it again, start it on an empty data directory."

// surveyWithoutLeader keeps the verdict current while the node has no leader.
func (n *Node) surveyWithoutLeader() {
	for sleep(n.ctx, n.cfg.HeartbeatTimeout) {
		if n.missesLeader() {
			n.book.refreshAfter(n.cfg.HeartbeatTimeout)
		}
	}
}

// missesLeader reports whether the node knows other voters, but no leader. A new
// node knows none, and asks to be added for as long as it takes.
func (n *Node) missesLeader() bool {
	_, known := n.leader()
	return !known && len(n.votersExcept(n.self.ID)) > 0
}

func (n *Node) detectExclusion(ctx context.Context, responses []probed) *refusal {
	if !n.missesLeader() {
		return nil
	}
	return cmp.Or(n.detectRemoval(ctx, responses), n.detectSuccessor(responses))
}

// omitsSelf reports whether a node of this cluster has a leader, and a membership
// without this node.
func (n *Node) omitsSelf(info nodeInfo) bool {
	return info.ClusterID == n.currentCluster().ID && info.Leader.ID != "" && len(info.Members) > 0 &&
		!slices.ContainsFunc(info.Members, func(m endpoint) bool { return m.ID == n.self.ID })
}

// detectRemoval needs the word of a leader and of a majority that follows it. A
// single peer may be behind, a leader may be deposed, and the survey may have
// begun before this node was added.
func (n *Node) detectRemoval(ctx context.Context, responses []probed) *refusal {
	for _, p := range responses {
		if !n.omitsSelf(p.info) {
			continue
		}
		var members []member
		for _, m := range p.info.Members {
			members = append(members, member{endpoint: m})
		}
		leader := p.info.Leader
		agreeing := slices.DeleteFunc(n.probeAll(ctx, members), func(m probed) bool {
			return !n.omitsSelf(m.info) || m.info.Leader.ID != leader.ID
		})
		if len(agreeing) > len(members)/2 && len(addressesOf(leader.ID, agreeing)) > 0 {
			return &refusal{
				kind: ErrNoLeader, conflict: true, excluded: true, cause: "it was removed from the cluster, or replaced by another node",
				detail: fmt.Sprintf("The leader, %s at %s, has a membership without it.", leader.Name, leader.Addr), fix: startEmpty,
			}
		}
	}
	return nil
}

// detectSuccessor finds a working cluster at the addresses of so many voters that
// the rest are no majority. An old member that returns after a restore sees this.
func (n *Node) detectSuccessor(responses []probed) *refusal {
	own := n.currentCluster().ID
	voters := slices.DeleteFunc(n.members(), func(m member) bool { return !m.voter })
	var successors []probed
	for _, m := range voters {
		i := slices.IndexFunc(responses, func(p probed) bool {
			return p.Addr == m.Addr && p.info.ClusterID != "" && p.info.ClusterID != own && inWorkingCluster(p.info, responses)
		})
		if i >= 0 && m.ID != n.self.ID && len(addressesOf(m.ID, responses)) == 0 {
			successors = append(successors, responses[i])
		}
	}
	if len(successors) == 0 || len(voters)-len(successors) > len(voters)/2 {
		return nil
	}
	return &refusal{
		kind: ErrSplitCluster, conflict: true, excluded: true,
		cause:  "its cluster has lost its majority, and another cluster works at its members' addresses",
		detail: n.describeForeign(successors[0]),
		fix: "If the members have only moved, correct the peer list. If the other cluster was not restored from a backup of this one, " +
			"take a backup from this node and restore it there first. " + startEmpty,
	}
}

// exclusion returns the node's refusal if that is one of this file.
func (n *Node) exclusion() *refusal {
	if r := n.currentRefusal(); r != nil && r.excluded {
		return r
	}
	return nil
}

// dropOutdated removes the findings about a membership that no longer counts.
func (n *Node) dropOutdated(findings []driver.Finding) []driver.Finding {
	r := n.exclusion()
	if r == nil {
		return findings
	}
	return append([]driver.Finding{r.finding(n.self.Name)}, slices.DeleteFunc(findings, func(f driver.Finding) bool {
		return slices.Contains([]string{"membership", "leader", "quorum", "member"}, f.Check)
	})...)
}

// adviceOnForeign says what to do about a peer of another cluster. One that this
// cluster has succeeded cannot be merged, as it never reports its leases.
func (n *Node) adviceOnForeign(peer nodeInfo) string {
	members := n.members()
	left := slices.DeleteFunc(slices.Clone(peer.Members), func(old endpoint) bool {
		return old.ID != peer.Self.ID && slices.ContainsFunc(members, func(m member) bool { return m.Addr == old.Addr && m.ID != old.ID })
	})
	if _, known := n.leader(); !known || peer.Leader.ID != "" || len(left) == 0 || len(left) > len(peer.Members)/2 {
		return mergeAdvice
	}
	return "That peer's cluster has lost its majority to this one. If this one was not restored from its backup, " +
		"take a backup from the peer and restore it here first. Then stop the peer, and start it on an empty data directory."
}
