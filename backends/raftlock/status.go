package raftlock

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Stats is a node's own view of the cluster.
type Stats struct {
	// ClusterID is empty until the node creates or joins a cluster.
	ClusterID string
	// Leader says that this node leads, and HasLeader that it knows a leader.
	Leader, HasLeader bool
	// Term is the election term, and Applied the index of the last applied entry.
	Term, Applied uint64
	// Locks counts grants, and Waiters tickets.
	Locks, Waiters int
	// GrantsPaused is what remains of [Backup.GrantDelay], or of the pause of [Config.PauseIfEmpty].
	GrantsPaused time.Duration
	// Refusing says that the node grants nothing; [Status.Problem] says why.
	Refusing bool
}

// Stats returns the node's view without using the network.
func (n *Node) Stats() Stats {
	s := n.fsm.stats()
	leader, known := n.leader()
	return Stats{
		Leader: leader.ID == n.self.ID, HasLeader: known, Term: n.raft.CurrentTerm(), Applied: s.Index,
		ClusterID: n.currentCluster().ID, Locks: s.Locks, Waiters: s.Waiters, GrantsPaused: s.Paused,
		Refusing: n.currentRefusal() != nil,
	}
}

// Status describes the cluster as one node sees it. See also [Stats].
type Status struct {
	// ClusterID and LeaderID are empty while the node knows none. The leader is
	// always one of Members, so a joining node names none until it has the membership.
	ClusterID, NodeID, LeaderID string
	Term                        uint64
	Members                     []Member
	Locks, Waiters              int
	GrantsPaused                time.Duration
	// Problem says why this node refuses to grant locks or cannot join, and what to do.
	Problem string
}

// Member describes one node of the cluster.
type Member struct {
	ID, Name, Addr           string
	Voter, Leader, Reachable bool
	// Applied is the index of its last applied entry, and Lag its distance from
	// the most advanced member. Both are zero if it is unreachable.
	Applied, Lag uint64
	// Error says why it is unreachable.
	Error string
}

func (p probed) describe() Member {
	m := Member{ID: p.ID, Name: p.Name, Addr: p.Addr, Voter: p.Voter, Reachable: p.err == nil, Applied: p.info.Applied}
	if p.err != nil {
		m.Error = p.err.Error()
	}
	return m
}

// Status polls all members, for at most two heartbeat timeouts. It needs no leader.
func (n *Node) Status(ctx context.Context) (Status, error) {
	members := n.probeAll(ctx, n.members())
	if err := n.interrupted(ctx); err != nil {
		return Status{}, err
	}
	stats := n.Stats()
	leader, _ := n.leader()
	status := Status{
		ClusterID: stats.ClusterID, NodeID: n.self.ID, Term: stats.Term,
		Locks: stats.Locks, Waiters: stats.Waiters, GrantsPaused: stats.GrantsPaused, Problem: n.problem(),
	}
	newest := newestApplied(members)
	for _, p := range members {
		m := p.describe()
		if m.ID == leader.ID {
			m.Leader, status.LeaderID = true, m.ID
		}
		if m.Reachable {
			m.Lag = newest - m.Applied
		}
		status.Members = append(status.Members, m)
	}
	return status, nil
}

func newestApplied(members []probed) (index uint64) {
	for _, m := range members {
		index = max(index, m.info.Applied)
	}
	return index
}

// Ready returns nil if the cluster commits an entry, this node applies it, and
// this node votes and grants. In a rolling restart, the next node may then be stopped.
func (n *Node) Ready(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.controlTimeout())
	defer cancel()
	if r := n.awaitVerdict(ctx); r != nil && n.ctx.Err() == nil {
		return r
	}
	if err := n.catchUp(ctx); err != nil {
		return n.unready(err)
	}
	if self, _ := n.member(n.self.ID); !self.Voter {
		return n.unready(fmt.Errorf("raftlock: node %s is not a voting member", n.self.Name))
	}
	return nil
}

// WaitReady waits until [Node.Ready] succeeds, ctx ends or the node stops.
func (n *Node) WaitReady(ctx context.Context) error {
	for {
		err := n.Ready(ctx)
		if err == nil || n.ctx.Err() != nil || ctx.Err() != nil && errors.Is(err, ctx.Err()) {
			return err
		}
		if !sleep(ctx, n.cfg.retryPause()) {
			return fmt.Errorf("%w: %w", err, ctx.Err())
		}
	}
}
