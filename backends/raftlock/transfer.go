package raftlock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/go-dlm/dlm/backends/raftlock/internal/link"
	"github.com/go-dlm/dlm/driver"
)

// TransferLeadership makes the member with this ID, name or peer address the
// leader. With an empty string it picks the most up-to-date follower.
func (n *Node) TransferLeadership(ctx context.Context, member string) error {
	target, err := n.controlLeader(ctx, controlRequest{Action: actionTransfer, Member: member})
	if err != nil {
		return err
	}
	elected := func() bool {
		leader, _ := n.leader()
		return leader.ID == target.Self.ID
	}
	if !n.pollBriefly(ctx, elected) {
		return cmp.Or(ctx.Err(), fmt.Errorf("raftlock: the leader stepped down, but %s has not been elected", target.Self.Name))
	}
	return nil
}

// transfer runs on the leader, and returns its successor.
func (n *Node) transfer(ctx context.Context, ref string) (nodeInfo, error) {
	candidates := n.votersExcept(n.self.ID)
	if ref != "" {
		m, err := n.resolve(ref)
		if err != nil || m.ID == n.self.ID {
			return n.info(), err
		}
		if !m.Voter {
			return nodeInfo{}, fmt.Errorf("%w: member %s does not vote yet", driver.ErrInvalid, m.Name)
		}
		candidates = []member{m}
	}
	if len(candidates) == 0 {
		return nodeInfo{}, fmt.Errorf("%w: the cluster has no other voter", driver.ErrInvalid)
	}
	// The library refuses all writes during a transfer, even to a dead node.
	// An unreachable node has index 0 here.
	best := bestSuccessor(n.probeAll(ctx, candidates))
	err := best.err
	if err == nil {
		err = n.handOver(ctx, best.Endpoint)
	}
	if err != nil {
		return nodeInfo{}, fmt.Errorf("raftlock: cannot transfer leadership to %s: %w", best.Name, err)
	}
	return best.info, nil
}

// bestSuccessor returns the node with the longest log, and then the fastest disk.
func bestSuccessor(candidates []probed) probed {
	return slices.MaxFunc(candidates, func(a, b probed) int { return a.info.health().Compare(b.info.health()) })
}

// handOver starts a transfer once replication to the follower is seen to work.
// The library can block forever in a transfer whose replication is stuck, and
// the node would never again commit as a leader.
func (n *Node) handOver(ctx context.Context, follower endpoint) error {
	resp, err := n.forward(ctx, link.Request{})
	if err != nil {
		return err
	}
	replicated := n.pollBriefly(ctx, func() bool {
		info, _ := n.probe(ctx, follower)
		return info.LastIndex >= resp.Index
	})
	if !replicated {
		return errors.New("it has not caught up with the leader")
	}
	return n.raft.LeadershipTransferToServer(follower.RaftID(), follower.RaftAddr()).Error()
}
