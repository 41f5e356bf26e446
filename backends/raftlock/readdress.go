package raftlock

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/link"
)

var errReaddressing = errors.New("the member's address is being changed")

// readdressing suspends replication to a member's stored address. After each
// successful append, the library reads the follower's record without the lock
// under which a change of address writes it.
type readdressing struct {
	old       raft.ServerAddress
	suspended chan struct{}
}

// readdress stores a follower's new name and address. This runs on the leader.
func (n *Node) readdress(ctx context.Context, old, node endpoint) error {
	// The library accepts a change only once the last one, and an entry of this term,
	// are committed. That may need this follower, so it cannot be suspended before.
	if _, err := n.forward(ctx, link.Request{}); err != nil {
		return err
	}
	change := &readdressing{old: old.raftAddr(), suspended: make(chan struct{}, 1)}
	n.readdressing.Store(change)
	defer n.readdressing.Store(nil)
	select {
	case <-change.suspended:
	case <-time.After(n.cfg.stallTimeout()): // it waits for the follower, or sends a snapshot
	case <-ctx.Done():
		return ctx.Err()
	}
	// A voter keeps its vote. The timeout ends the suspension if a new term has begun.
	return n.awaitChange("member updated", node, n.raft.AddNonvoter(node.raftID(), node.raftAddr(), 0, n.cfg.stallTimeout()))
}

// readdressSelf stores the leader's new name and address.
func (n *Node) readdressSelf(ctx context.Context) error {
	release, err := n.awaitControlTurn(ctx) // its commit may need a follower that readdress suspends
	if err != nil {
		return err
	}
	defer release()
	return n.raft.AddNonvoter(n.self.raftID(), n.self.raftAddr(), 0, 0).Error() // a voter keeps its vote
}

// checkReplication fails an append to an address that is being replaced.
func (n *Node) checkReplication(addr raft.ServerAddress, req *raft.AppendEntriesRequest) error {
	change := n.readdressing.Load()
	if change == nil || change.old != addr || isHeartbeat(req) {
		return nil
	}
	select {
	case change.suspended <- struct{}{}:
	default:
	}
	return errReaddressing
}
