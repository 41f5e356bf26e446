package raftlock

import (
	"maps"
	"slices"
	"time"

	"github.com/go-dlm/dlm"
)

// A conflict ends as soon as the other cluster is gone, but its leases do not.
// This file tracks how long they can last.

// rival is the cluster of a peer that this node has been in conflict with.
type rival struct {
	Cluster string        `json:"cluster"`
	MaxTTL  time.Duration `json:"max_ttl"`
	// Halted says that all its members had stopped granting and renewing. Only then
	// does End bound its leases.
	Halted bool      `json:"halted,omitempty"`
	End    time.Time `json:"end,omitzero"`
}

// remaining returns how long its leases can last if it was gone at the given time.
func (r rival) remaining(gone time.Time) time.Duration {
	if r.Halted {
		return min(time.Until(r.End), dlm.MaxTTL)
	}
	return min(r.MaxTTL, dlm.MaxTTL) - time.Since(gone)
}

// observe updates the record from a response of the peer, and those of its fellows.
// It changes nothing for the remnant of a cluster, which neither grants nor reports.
func (r rival) observe(node nodeInfo, responses []probed) rival {
	if r.Cluster != node.ClusterID {
		r = rival{Cluster: node.ClusterID}
	}
	fellows := slices.DeleteFunc(slices.Clone(responses), func(p probed) bool {
		return p.info.ClusterID != node.ClusterID || node.Alone && p.info.Instance != node.Instance
	})
	var report *remains
	var granting bool
	for _, p := range fellows {
		r.MaxTTL = max(r.MaxTTL, p.info.Limits.TTL)
		granting = granting || !p.info.Halted && (p.info.Alone || p.info.Standalone || inWorkingCluster(p.info, fellows))
		if p.info.Remains != nil {
			report = p.info.Remains
			r.MaxTTL = max(r.MaxTTL, report.Lease)
		}
	}
	missing := !node.Alone && slices.ContainsFunc(node.Members, func(m endpoint) bool { return len(addressesOf(m.ID, fellows)) == 0 })
	switch {
	case granting:
		r.Halted, r.End = false, time.Time{}
	case report != nil && !missing:
		if r.Halted, r.End = true, (time.Time{}); report.Lease > 0 {
			r.End = time.Now().Add(report.Lease)
		}
	}
	return r
}

func (n *Node) updateRivals(change func(map[string]rival)) error {
	return n.updateHistory(func(h *peerRecords) bool {
		before := maps.Clone(h.Rivals)
		change(h.Rivals)
		return !maps.Equal(before, h.Rivals)
	})
}

// trackRivals records the conflicts in a survey, and forgets those that a merge or
// a corrected peer list has settled.
func (n *Node) trackRivals(responses []probed) {
	alone := n.alone()
	_ = n.updateRivals(func(rivals map[string]rival) { // a failure halts the node
		for _, p := range n.listedPeers(responses) {
			old, known := rivals[p.Addr]
			_, isMember := n.member(p.info.Self.ID)
			switch foreign := n.isForeign(p.info); {
			case foreign && !alone && !slices.Contains(p.info.Peers, n.self.Addr):
				delete(rivals, p.Addr)
			case foreign && (known || n.conflictsWith(p, responses)):
				rivals[p.Addr] = old.observe(p.info, responses)
			case known && isMember: // the leader has run absorbRemains
				maps.DeleteFunc(rivals, func(_ string, r rival) bool { return r.Cluster == old.Cluster })
			}
		}
		// A cluster of one keeps the report of an unlisted node, which may yet join it.
		maps.DeleteFunc(rivals, func(addr string, r rival) bool {
			return !slices.Contains(n.cfg.Peers, addr) && !(alone && r.Halted && time.Until(r.End) > 0)
		})
	})
}

// awaitRivals follows a conflict that ended at the given time. It refuses only on
// this node, because the other cluster may just be restarting with corrected peers.
func (n *Node) awaitRivals(ended time.Time) (r *refusal) {
	_ = n.updateRivals(func(rivals map[string]rival) { // a failure halts the node
		for _, addr := range n.cfg.Peers {
			if rivals[addr].remaining(ended) <= 0 {
				delete(rivals, addr)
			} else if r == nil {
				r = &refusal{
					kind: ErrSplitCluster, cause: "a listed peer was in another cluster, whose leases may still run",
					detail: "That peer is " + addr + ".",
					fix: "Stop all nodes of that cluster, and start them on empty data directories with the same peers as this node. " +
						"If the peer is listed by mistake, correct the peer list.",
				}
			}
		}
	})
	return r
}

// rivalLeases returns how long grants must pause before the node at addr is added.
func (n *Node) rivalLeases(addr string) (delay time.Duration) {
	alone := n.alone()
	n.history.mu.Lock()
	defer n.history.mu.Unlock()
	if _, wasRival := n.history.Rivals[addr]; !wasRival && !alone {
		return 0
	}
	for at, r := range n.history.Rivals {
		if at == addr || slices.Contains(n.cfg.Peers, at) {
			delay = max(delay, r.remaining(time.Now()))
		}
	}
	return delay
}
