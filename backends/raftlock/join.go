package raftlock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/peer"
	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
)

func (n *Node) currentCluster() storage.Cluster {
	n.clusterMu.Lock()
	defer n.clusterMu.Unlock()
	return n.cluster
}

// adoptCluster binds the node to a cluster, unless it is bound already.
func (n *Node) adoptCluster(c storage.Cluster) error {
	n.clusterMu.Lock()
	defer n.clusterMu.Unlock()
	if n.cluster.ID != "" {
		return nil
	}
	if err := n.cfg.Restore.checkApplied(c); err != nil {
		n.halt(err)
		return err
	}
	if err := n.store.SaveIdentity(storage.Identity{Node: n.self.ID, Cluster: c}); err != nil {
		n.haltOnStorage(err)
		return err
	}
	n.cluster = c
	return nil
}

// checkCluster refuses connections from other clusters. A new node belongs to
// the first cluster that addresses Raft traffic to its ID.
func (n *Node) checkCluster(h peer.Hello) error {
	if h.Service == peer.Raft && h.Cluster.ID != "" && n.currentCluster().ID == "" {
		if r := n.checkClaims(h.Cluster.ID); r != nil {
			return r
		}
		if err := n.adoptCluster(h.Cluster); err != nil {
			return err
		}
	}
	own := n.currentCluster().ID
	if own == "" || h.Cluster.ID == "" {
		if h.Service == peer.Control {
			return nil
		}
		return errors.New("both nodes must belong to a cluster")
	}
	if own != h.Cluster.ID {
		return fmt.Errorf("the node belongs to another cluster, %s", own)
	}
	return nil
}

// maintainMembership makes this node a voter under its current name and address.
func (n *Node) maintainMembership() {
	for alive := n.ctx.Err() == nil; alive; alive = sleep(n.ctx, n.cfg.pollInterval()) {
		err := n.advanceMembership()
		n.joinErr.store(err)
		if err != nil && n.ctx.Err() == nil {
			n.libLog.Error("waiting to join the cluster", "reason", err)
		}
	}
}

func (n *Node) advanceMembership() error {
	ctx, cancel := context.WithTimeout(n.ctx, n.cfg.controlTimeout())
	defer cancel()
	members := n.members()
	self, isMember := n.member(n.self.ID)
	switch {
	case n.isCopy.Load():
		return nil
	case len(members) == 0:
		return n.createOrJoin(ctx)
	case !isMember: // removed, or still replaying older entries
		return nil
	case self.endpoint != n.self && n.raft.State() == raft.Leader:
		return n.readdressSelf(ctx)
	case self.endpoint != n.self && len(members) > 1:
		return n.requestAdd(ctx, n.probeAll(ctx, members))
	case !self.voter:
		if n.catchUp(ctx) != nil {
			return errors.New("it has not caught up with the leader")
		}
		leader, _ := n.leader()
		_, err := n.control(ctx, leader, controlRequest{Action: actionPromote, Member: n.self.ID})
		return err
	}
	return nil
}

// createOrJoin finds the cluster of a node without a log. Creating one needs all
// peers to be new, so a member that lost its disk never starts a second cluster.
func (n *Node) createOrJoin(ctx context.Context) error {
	if n.cfg.AwaitAdd {
		return errors.New("it has not been added yet")
	}
	if r, _ := n.refusal.load(); r != nil {
		return nil // a standalone node that may have been a member
	}
	others := atAddresses(slices.DeleteFunc(slices.Clone(n.cfg.Peers), func(addr string) bool { return addr == n.self.Addr }))
	if len(others) > 0 && time.Since(n.startedAt) < 2*n.cfg.pollInterval() {
		return nil // a leader that misses a member at this address dials it by then
	}
	peers := n.probeAll(ctx, others)
	n.noteClusters(peers)
	cluster, err := n.chooseCluster(peers)
	if err != nil {
		return err
	}
	if r := n.checkClaims(cluster); r != nil {
		return r
	}
	if slices.ContainsFunc(peers, func(p probed) bool { return p.info.ClusterID != "" }) {
		return n.requestAdd(ctx, slices.DeleteFunc(peers, func(p probed) bool { return p.info.ClusterID != cluster }))
	}
	founders := []nodeInfo{n.info()}
	for _, p := range peers {
		if err := n.checkFounder(p); err != nil {
			return err
		}
		founders = append(founders, p.info)
	}
	if len(others) > 0 && n.cfg.Peers[0] != n.self.Addr {
		return nil // the first in the sorted list creates the cluster
	}
	return n.createCluster(founders)
}

// chooseCluster returns the cluster to join, or "" if all peers are new. A working
// cluster takes precedence over nodes that run alone or have lost their majority.
func (n *Node) chooseCluster(peers []probed) (string, error) {
	if own := n.currentCluster().ID; own != "" {
		return own, nil
	}
	peers = slices.DeleteFunc(slices.Clone(peers), func(p probed) bool { return p.info.ClusterID == "" })
	working := slices.DeleteFunc(slices.Clone(peers), func(p probed) bool { return !inWorkingCluster(p.info, peers) })
	if len(working) > 0 {
		peers = working
	}
	if len(peers) == 0 {
		return "", nil
	}
	for _, p := range peers {
		if first := peers[0]; p.info.ClusterID != first.info.ClusterID {
			return "", &refusal{
				kind: ErrSplitCluster, cause: "it cannot join, because its listed peers belong to different clusters",
				detail: fmt.Sprintf("Peer %s is in cluster %s, and %s in %s.", first.Addr, first.info.ClusterID, p.Addr, p.info.ClusterID),
				fix:    mergeAdvice,
			}
		}
	}
	return peers[0].info.ClusterID, nil
}

func (n *Node) checkFounder(p probed) error {
	switch {
	case p.err != nil:
		return p.err
	case p.info.Self.Addr != p.Addr:
		return fmt.Errorf("peer %s advertises itself as %q; list that address", p.Addr, p.info.Self.Addr)
	case !slices.Contains(n.cfg.Peers, n.self.Addr):
		return fmt.Errorf("no peer has a cluster yet, and the peer list lacks this node's address %s", n.self.Addr)
	case !slices.Equal(p.info.Peers, n.cfg.Peers):
		return fmt.Errorf("peer %s has a different peer list, %q", p.Addr, p.info.Peers)
	}
	return nil
}

func (n *Node) createCluster(founders []nodeInfo) error {
	cluster := storage.Cluster{ID: storage.NewID()}
	var conf raft.Configuration
	for _, f := range founders {
		cluster.TokenFloor = max(cluster.TokenFloor, f.Restore.TokenFloor)
		cluster.GrantDelay = max(cluster.GrantDelay, f.Restore.GrantDelay)
		conf.Servers = append(conf.Servers, raft.Server{ID: f.Self.RaftID(), Address: f.Self.RaftAddr()})
	}
	restored := isRestored(cluster)
	if err := n.inheritPause(&cluster, founders); err != nil {
		return err
	}
	if err := n.adoptCluster(cluster); err != nil {
		return err
	}
	if err := n.raft.BootstrapCluster(conf).Error(); err != nil {
		n.haltOnStorage(fmt.Errorf("cannot create the cluster; start again on an empty directory: %w", err))
		return err
	}
	if restored {
		n.logRestore(cluster.GrantDelay)
	}
	n.cfg.Logger.Info("cluster created", "cluster", n.currentCluster().ID, "members", len(founders))
	return nil
}

// requestAdd asks the leader that the peers know to add or update this node.
func (n *Node) requestAdd(ctx context.Context, peers []probed) error {
	err := errors.New("no peer knows a leader")
	for _, p := range peers {
		leader := p.info.Leader
		if leader.ID == "" {
			continue
		}
		if leader.ID == p.info.Self.ID {
			leader.Addr = p.Addr
		}
		var added nodeInfo
		added, err = n.control(ctx, leader, controlRequest{Action: actionAdd, Member: n.self.Addr})
		if err == nil && added.Self.ID != n.self.ID {
			return fmt.Errorf("its advertised address %s leads to node %s", n.self.Addr, added.Self.Name)
		}
		if err == nil || errors.Is(err, errNameTaken) {
			break
		}
	}
	return explainNameTaken(err)
}
