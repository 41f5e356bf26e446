package raftlock

import (
	"context"

	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
)

// trackMemberTTL records the highest MaxTTL of the members. Any of them may lead
// after a backup, and a survivor can no longer ask the others.
func (n *Node) trackMemberTTL() {
	for alive := true; alive; alive = sleep(n.ctx, n.cfg.stallTimeout()) {
		n.refreshMemberTTL(n.ctx)
	}
}

// refreshMemberTTL lowers the record only if all members respond, and this node
// has the leases that they granted under their earlier settings.
func (n *Node) refreshMemberTTL(ctx context.Context) storage.MemberTTL {
	before := n.memberTTL.Load()
	members := n.probeAll(ctx, n.members())
	seen := storage.MemberTTL{Highest: n.cfg.MaxTTL, Complete: len(members) > 0}
	var lastIndex uint64
	for _, m := range members {
		seen.Highest, seen.Complete = max(seen.Highest, m.info.Limits.TTL), seen.Complete && m.err == nil
		lastIndex = max(lastIndex, m.info.LastIndex)
	}
	if seen.Complete && (!before.Complete || seen.Highest < before.Highest) {
		seen.Complete = n.pollBriefly(ctx, func() bool { return n.raft.AppliedIndex() >= lastIndex })
	}
	after, err := n.memberTTL.Update(before, seen)
	if err != nil {
		n.haltOnStorage(err)
	}
	return after
}
