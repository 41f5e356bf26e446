package raftlock

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
)

// Nodes that lose their disks faster than they are replaced all end up new, and
// create a cluster. This file makes it wait for the leases of the one they met.

// anyPeer stands for the address of a cluster that dialled this node for a member.
const anyPeer = ""

// noteCluster records that a node without a cluster has met one at an address.
func (n *Node) noteCluster(addr string, maxTTL time.Duration) {
	if n.currentCluster().ID != "" {
		return
	}
	maxTTL = min(cmp.Or(maxTTL, n.cfg.MaxTTL), dlm.MaxTTL)
	_ = n.updateHistory(func(h *peerRecords) bool { // a failure halts the node
		if maxTTL <= h.Met[addr] {
			return false
		}
		h.Met[addr] = maxTTL
		return true
	})
}

func (n *Node) noteClusters(peers []probed) {
	for _, p := range peers {
		if p.info.ClusterID != "" {
			n.noteCluster(p.Addr, p.info.Limits.TTL)
		}
	}
}

// metTTL returns the highest maximum TTL of the clusters that the node has met,
// except at addresses that it no longer lists. It is 0 once the node has a log.
func (n *Node) metTTL() (ttl time.Duration) {
	if n.raft.LastIndex() > 0 {
		return 0
	}
	n.history.mu.Lock()
	defer n.history.mu.Unlock()
	for addr, met := range n.history.Met {
		if addr == anyPeer || slices.Contains(n.cfg.Peers, addr) {
			ttl = max(ttl, met)
		}
	}
	return ttl
}

// inheritPause delays the grants of a new cluster, unless a restore says how long.
// It waits a whole TTL, because the old one may have granted until just now.
func (n *Node) inheritPause(cluster *storage.Cluster, founders []nodeInfo) error {
	if isRestored(*cluster) {
		return nil
	}
	if own := n.currentCluster(); own.ID != "" { // bound already, so its delay is fixed
		if own.GrantDelay < n.metTTL() {
			return errors.New("the cluster that it was joining is gone; restart this node, and no other, on an empty data directory")
		}
		return nil
	}
	for _, f := range founders {
		cluster.GrantDelay = max(cluster.GrantDelay, min(f.MetTTL, dlm.MaxTTL))
	}
	if cluster.GrantDelay > 0 {
		n.cfg.Logger.Warn("grants are paused: these nodes have met an earlier cluster, whose holders may still be working; "+
			"if its leases end sooner, run `dlm cluster shorten-pause`", "grant_delay", cluster.GrantDelay)
	}
	return nil
}
