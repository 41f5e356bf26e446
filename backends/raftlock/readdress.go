package raftlock

import (
	"context"

	"github.com/go-dlm/dlm/backends/raftlock/internal/link"
)

// readdress stores a follower's new name and address. This runs on the leader.
func (n *Node) readdress(ctx context.Context, old, node endpoint) error {
	// The library accepts a change only once the last one, and an entry of this term,
	// are committed. That may need this follower, so it cannot be suspended before.
	if _, err := n.forward(ctx, link.Request{}); err != nil {
		return err
	}
	resume, err := n.raft.SuspendReplication(ctx, old)
	if err != nil {
		return err
	}
	defer resume()
	// A voter keeps its vote. The timeout ends the suspension if a new term has begun.
	return n.awaitChange("member updated", node, n.raft.AddNonvoter(node.RaftID(), node.RaftAddr(), 0, n.cfg.stallTimeout()))
}

// readdressSelf stores the leader's new name and address.
func (n *Node) readdressSelf(ctx context.Context) error {
	release, err := n.awaitControlTurn(ctx) // its commit may need a follower that readdress suspends
	if err != nil {
		return err
	}
	defer release()
	return n.raft.AddNonvoter(n.self.RaftID(), n.self.RaftAddr(), 0, 0).Error() // a voter keeps its vote
}
