package raftlock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/formation"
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
	if err := n.cfg.OnCluster(c.ID); err != nil {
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
		r := consult(n, func(m formation.Moment) *refusal { return m.CheckClaims(h.Cluster.ID) })
		if r != nil {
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
	case n.isCopy():
		return nil
	case len(members) == 0:
		return n.createOrJoin(ctx)
	case !isMember: // removed, or still replaying older entries
		return nil
	case self.Endpoint != n.self && n.raft.State() == raft.Leader:
		return n.readdressSelf(ctx)
	case self.Endpoint != n.self && len(members) > 1:
		return n.requestAdd(ctx, n.probeAll(ctx, members))
	case !self.Voter:
		return n.requestPromotion(ctx)
	}
	return nil
}

// requestPromotion asks the leader for a vote, once this node has caught up.
func (n *Node) requestPromotion(ctx context.Context) error {
	if n.catchUp(ctx) != nil {
		return errors.New("it has not caught up with the leader")
	}
	leader, _ := n.leader()
	_, err := n.control(ctx, leader, controlRequest{Action: actionPromote, Member: n.self.ID})
	if err == nil {
		return nil
	}
	if r := consult(n, func(m formation.Moment) *refusal { return m.PromotionFailed(err) }); r != nil {
		return r
	}
	return err
}

// createOrJoin carries out the plan of a node without a log.
func (n *Node) createOrJoin(ctx context.Context) error {
	others := slices.DeleteFunc(slices.Clone(n.cfg.Peers), func(addr string) bool { return addr == n.self.Addr })
	peers := n.probeAll(ctx, atAddresses(others))
	var plan formation.Plan
	var planErr error
	saveErr := n.advance(func(m formation.Moment) { plan, planErr = m.Plan(responsesOf(peers)) })
	switch {
	case saveErr != nil || planErr != nil:
		return cmp.Or(saveErr, planErr)
	case plan.Join != "":
		return n.requestAdd(ctx, slices.DeleteFunc(peers, func(p probed) bool { return p.info.ClusterID != plan.Join }))
	case len(plan.Founders) > 0:
		return n.createCluster(plan)
	}
	return nil
}

func (n *Node) createCluster(plan formation.Plan) error {
	cluster := storage.Cluster{ID: storage.NewID(), TokenFloor: plan.Origin.TokenFloor, GrantDelay: plan.Origin.GrantDelay}
	if err := n.adoptCluster(cluster); err != nil {
		return err
	}
	var conf raft.Configuration
	for _, f := range plan.Founders {
		conf.Servers = append(conf.Servers, raft.Server{ID: f.RaftID(), Address: f.RaftAddr()})
	}
	if err := n.raft.BootstrapCluster(conf).Error(); err != nil {
		n.haltOnStorage(fmt.Errorf("cannot create the cluster; start again on an empty directory: %w", err))
		return err
	}
	if plan.Restored {
		n.logRestore(cluster.GrantDelay)
	} else if cluster.GrantDelay > 0 {
		n.cfg.Logger.Warn("grants are paused: all nodes have started on empty directories, and may have had an earlier cluster; "+
			endPauseAdvice, "grant_delay", cluster.GrantDelay)
	}
	n.cfg.Logger.Info("cluster created", "cluster", n.currentCluster().ID, "members", len(plan.Founders))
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
