package raftlock

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/peer"
	"github.com/go-dlm/dlm/driver"
)

// This file detects nodes that should form one cluster but form several. Each of
// those clusters would grant the same key.

const (
	noLeases  = "This node has no leases."
	hasLeases = "This node has leases for another "

	mergeAdvice = "If a peer is listed by mistake, correct the peer list. Otherwise start all nodes with the same peers, " +
		"and keep the data of only one cluster, the largest. On each other node, wait until its log or status reports no leases, " +
		"then stop it, empty its data directory and start it again."
)

// alone reports whether this node is the only voter of a cluster.
func (n *Node) alone() bool {
	self, _ := n.member(n.self.ID)
	return self.voter && len(n.votersExcept(n.self.ID)) == 0
}

// initialRefusal holds back a cluster of one, or a node with rivals, until its first survey.
func (n *Node) initialRefusal() *refusal {
	if n.cfg.Listener != nil && (n.cfg.standalone() || n.alone()) {
		return errChecking
	}
	return n.awaitRivals(n.startedAt)
}

// isForeign reports whether a node keeps locks apart from this node's cluster.
func (n *Node) isForeign(info nodeInfo) bool {
	own := n.currentCluster().ID
	return own != "" && info.ClusterID != "" && (info.ClusterID != own || n.isTwin(info) && (info.Alone || n.alone()))
}

// inWorkingCluster reports whether a node's cluster has several voters, and has a
// leader or enough running members to elect one.
func inWorkingCluster(node nodeInfo, responses []probed) bool {
	running := slices.DeleteFunc(slices.Clone(node.Members), func(m endpoint) bool { return len(addressesOf(m.ID, responses)) == 0 })
	return !node.Alone && !node.Standalone && (node.Leader.ID != "" || len(running) > len(node.Members)/2)
}

// listedPeers returns the responses from the addresses in [Config.Peers].
func (n *Node) listedPeers(responses []probed) []probed {
	return slices.DeleteFunc(slices.Clone(responses), func(p probed) bool {
		return !slices.Contains(n.cfg.Peers, p.Addr) || p.err != nil && p.Addr == n.self.Addr
	})
}

// detectSplit decides from a survey whether the node may grant locks. A cluster
// of one needs proof that it is the only cluster. A larger one needs proof to
// stop, so that one wrong entry in a peer list cannot take it down.
func (n *Node) detectSplit(responses []probed) *refusal {
	alone := n.alone()
	if own := n.currentCluster().ID; own != "" || n.cfg.standalone() {
		if r := n.checkClaims(own); r != nil {
			return r
		}
	}
	if n.cfg.standalone() && time.Since(n.startedAt) < n.cfg.stallTimeout() {
		return errChecking // a cluster that misses a member dials it within this time
	}
	peers := n.listedPeers(responses)
	for _, p := range peers {
		if !n.isForeign(p.info) {
			continue
		}
		if n.conflictsWith(p, responses) {
			return &refusal{
				kind: ErrSplitCluster, conflict: true, cause: "a listed peer belongs to another cluster",
				detail: n.describeForeign(p), fix: mergeAdvice, leases: n.describeLeases(),
			}
		}
		n.libLog.Error("a listed peer belongs to another cluster; correct the peer list", "peer", p.Addr, "cluster", p.info.ClusterID)
	}
	switch {
	case !alone:
		return nil
	case n.cfg.AwaitAdd && !n.history.hasShrunk():
		return &refusal{
			kind: ErrSplitCluster, whileAlone: true, mayGrow: true, cause: "it waits to be added to a cluster, but has one of its own",
			fix: "To keep its data, restart it with a peer list, or as a standalone node. Otherwise list that cluster as its peers, " +
				"and follow the advice that it then gives.",
		}
	}
	return n.awaitPeers(peers)
}

// conflictsWith reports whether a listed peer of another cluster stops this node.
func (n *Node) conflictsWith(p probed, responses []probed) bool {
	return n.alone() || inWorkingCluster(p.info, responses) && slices.Contains(p.info.Peers, n.self.Addr)
}

func (n *Node) describeForeign(p probed) string {
	if n.isTwin(p.info) {
		return fmt.Sprintf("Peer %s runs on a copy of this node's data directory.", p.Addr)
	}
	return fmt.Sprintf("Peer %s is in cluster %s, and this node in cluster %s.", p.Addr, p.info.ClusterID, n.currentCluster().ID)
}

// awaitPeers holds back a cluster of one until its peers have joined. One that
// does not respond may be running alone, and a new one may join another cluster.
func (n *Node) awaitPeers(peers []probed) (r *refusal) {
	for _, p := range peers {
		if _, isMember := n.member(p.info.Self.ID); isMember || n.history.wasPeer(p.Addr) {
			continue
		}
		r = &refusal{
			kind: ErrSplitCluster, whileAlone: true, mayGrow: p.err == nil,
			cause: "it ran alone, and waits for its listed peers to join", detail: "Peer " + p.Addr + " has not joined yet.",
			fix: "Start all listed peers with the same peer list, or remove them from the list. Do not empty their data directories yet.",
		}
		if p.err != nil {
			r.cause, r.detail = "it ran alone, and cannot tell whether a listed peer does too", "Peer "+p.Addr+" does not respond."
			n.libLog.Error("cannot reach a listed peer", "peer", p.Addr, "error", p.err)
			break
		}
	}
	return r
}

// checkGrowth keeps a cluster of one from growing out of a split, as a larger
// cluster would resume granting.
func (n *Node) checkGrowth(ctx context.Context) error {
	if !n.alone() {
		return nil
	}
	if r := n.detectSplit(n.survey(ctx)); r != nil && !r.mayGrow {
		return fmt.Errorf("raftlock: node %s admits no members: %s. %s", n.self.Name, r.cause, r.detail)
	}
	return nil
}

// maxClaims bounds the clusters that claims remembers.
const maxClaims = 16

// claims records the clusters that have dialled this address for another node.
// Such a cluster had a member here, most likely this one before it lost its disk.
type claims struct {
	mu   sync.Mutex
	seen map[string]claim // by cluster ID
}

type claim struct {
	last time.Time
	// early says that the claim began while the node started on an empty directory.
	early bool
}

func (n *Node) noteClaim(h peer.Hello) {
	if h.Cluster.ID == "" || h.Cluster.ID == n.currentCluster().ID {
		return
	}
	defer n.noteCluster(anyPeer, h.MaxTTL) // it writes to disk, so the claim comes first
	n.claims.mu.Lock()
	defer n.claims.mu.Unlock()
	old, known := n.claims.seen[h.Cluster.ID]
	if known || len(n.claims.seen) < maxClaims {
		early := n.store.Identity.Cluster.ID == "" && time.Since(n.startedAt) < n.cfg.stallTimeout()
		n.claims.seen[h.Cluster.ID] = claim{last: time.Now(), early: old.early || early}
	}
	if !known {
		n.book.requestSurvey()
	}
}

// checkClaims refuses to serve or join a cluster if only others expect a member at
// this address. A standalone node never forgets that: their leases outlast them.
// A larger cluster heeds only early claims, so a stale node cannot take it down.
func (n *Node) checkClaims(cluster string) *refusal {
	established := len(n.votersExcept(n.self.ID)) > 0
	n.claims.mu.Lock()
	if !n.cfg.standalone() {
		maps.DeleteFunc(n.claims.seen, func(_ string, c claim) bool { return time.Since(c.last) > n.cfg.stallTimeout() })
	}
	claimants := slices.DeleteFunc(slices.Sorted(maps.Keys(n.claims.seen)), func(id string) bool {
		return established && !n.claims.seen[id].early
	})
	n.claims.mu.Unlock()
	if len(claimants) == 0 || slices.Contains(claimants, cluster) {
		return nil
	}
	r := &refusal{
		kind: ErrSplitCluster, conflict: true, cause: "another cluster has a member at its peer address",
		detail: "That cluster is " + claimants[0] + ".",
		fix: "Restart this node with the members of that cluster as its peers. If that cluster has lost its majority, " +
			"stop all its nodes and restore its backup. If this node is unrelated to it, remove that member and restart this node.",
	}
	if n.alone() {
		r.leases = n.describeLeases()
	}
	return r
}

// checkPeerList reports a refusal, or else the listed peers of other clusters.
func (n *Node) checkPeerList(ctx context.Context) (findings []driver.Finding) {
	if r := n.awaitVerdict(ctx); r != nil {
		return []driver.Finding{r.finding(n.self.Name)}
	}
	for _, p := range n.probeAll(ctx, atAddresses(n.cfg.Peers)) {
		if n.isForeign(p.info) {
			findings = append(findings, driver.Finding{
				Check: "membership", Server: n.self.Name, Severity: driver.SeverityWarning, Detail: n.describeForeign(p),
				Fix: n.adviceOnForeign(p.info),
			})
		}
	}
	return findings
}
