package raftlock

import (
	"context"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/engine"
	"github.com/go-dlm/dlm/backends/raftlock/internal/formation"
	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/driver"
)

type member = formation.Member

// members returns the latest membership in this node's log.
func (n *Node) members() []member { return membersOf(n.raft.GetConfiguration().Configuration()) }

func membersOf(conf raft.Configuration) (list []member) {
	for _, s := range conf.Servers {
		list = append(list, member{Endpoint: engine.ParseEndpoint(s.Address), Voter: s.Suffrage == raft.Voter})
	}
	return list
}

func (n *Node) member(id string) (member, bool) {
	for _, m := range n.members() {
		if m.ID == id {
			return m, true
		}
	}
	return member{}, false
}

func (n *Node) votersExcept(id string) []member {
	return slices.DeleteFunc(n.members(), func(m member) bool { return !m.Voter || m.ID == id })
}

// resolve finds a member by its ID, name or peer address.
func (n *Node) resolve(ref string) (member, error) {
	matches := slices.DeleteFunc(n.members(), func(m member) bool { return ref != m.ID && ref != m.Name && ref != m.Addr })
	switch len(matches) {
	case 0:
		return member{}, fmt.Errorf("%w: the cluster has no member %q", driver.ErrInvalid, ref)
	case 1:
		return matches[0], nil
	}
	return member{}, fmt.Errorf("%w: %d members are named %q; use the ID", driver.ErrInvalid, len(matches), ref)
}

// AddMember adds the running node at a peer address, which was started with
// [Config.AwaitAdd]. It returns once that node has caught up and votes. It replaces
// a member with the same name or, failing that, address, unless that member runs.
func (n *Node) AddMember(ctx context.Context, addr string) (Member, error) {
	if !isDialable(addr) {
		return Member{}, fmt.Errorf("%w: peer address %.255q is not a host:port", driver.ErrInvalid, addr)
	}
	info, err := n.controlLeader(ctx, controlRequest{Action: actionAdd, Member: addr})
	if err != nil {
		return Member{}, err
	}
	for {
		if m, _ := n.member(info.Self.ID); m.Voter {
			return n.probeAll(ctx, []member{m})[0].describe(), nil
		}
		if err := n.interrupted(ctx); err != nil {
			return Member{}, fmt.Errorf("raftlock: node %s was added, and will vote once it has caught up: %w", info.Self.Name, err)
		}
		sleep(ctx, n.cfg.retryPause())
	}
}

// RemoveMember removes the member with this ID, name or peer address. It refuses
// unless a majority of the remaining voters is reachable. A removed node keeps
// running, but serves no calls.
func (n *Node) RemoveMember(ctx context.Context, member string) error {
	target, _ := n.resolve(member) // the leader's view decides
	if _, err := n.controlLeader(ctx, controlRequest{Action: actionRemove, Member: member}); err != nil {
		return err
	}
	// The removal is committed. This lets the next Status of this node show it.
	n.pollBriefly(ctx, func() bool {
		_, listed := n.member(target.ID)
		return !listed
	})
	return nil
}

// pollBriefly reports whether a condition comes true within the stall timeout.
func (n *Node) pollBriefly(ctx context.Context, condition func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.stallTimeout())
	defer cancel()
	for !condition() {
		if !sleep(ctx, n.cfg.retryPause()) {
			return false
		}
	}
	return true
}

// addNonvoter adds a node, or updates a member's name and address. The node asks
// for its promotion when it has caught up. This runs on the leader.
func (n *Node) addNonvoter(ctx context.Context, addr string) (nodeInfo, error) {
	info, err := n.probe(ctx, endpoint{Addr: addr})
	if err == nil && info.Self.Addr != addr {
		_, err = n.probe(ctx, info.Self)
	}
	if err != nil {
		return info, fmt.Errorf("raftlock: the leader cannot add %s: %w", addr, err)
	}
	node := info.Self
	known, isMember := n.member(node.ID)
	if known.Endpoint == node && !n.isForeign(info) {
		return info, nil
	}
	if err := n.checkCandidate(ctx, info); err != nil {
		return info, err
	}
	if isMember {
		return info, n.readdress(ctx, known.Endpoint, node)
	}
	if err := n.makeRoom(ctx, node); err != nil {
		return info, err
	}
	return info, n.awaitChange("member added", node, n.raft.AddNonvoter(node.RaftID(), node.RaftAddr(), 0, 0))
}

// makeRoom prepares the cluster for a new node.
func (n *Node) makeRoom(ctx context.Context, node endpoint) error {
	if err := n.checkGrowth(ctx); err != nil {
		return err
	}
	old, err := n.predecessor(ctx, node)
	if err == nil && old.ID != "" {
		err = n.remove(ctx, old.ID)
	}
	if err != nil {
		return err
	}
	return n.absorbRemains(ctx, node.Addr)
}

// absorbRemains runs before a node is added, which may have been in another cluster.
// The entry also raises the tokens to the clock, which covers clusters that nobody saw.
func (n *Node) absorbRemains(ctx context.Context, addr string) error {
	origin := consult(n, func(m formation.Moment) formation.Origin { return m.Inheritance(addr) })
	carried := Backup{TokenFloor: origin.TokenFloor, GrantDelay: origin.GrantDelay}
	if err := n.apply(ctx, carried.op(state.Restore)).Err; err != nil || carried.GrantDelay == 0 {
		return err
	}
	n.cfg.Logger.Warn("grants are paused until the leases of a merged cluster have run out; "+
		"if they end sooner, run `dlm cluster shorten-pause`", "grant_delay", carried.GrantDelay)
	return n.advance(formation.Moment.NoteInherited)
}

func (n *Node) checkCandidate(ctx context.Context, candidate nodeInfo) error {
	if n.isForeign(candidate) {
		return fmt.Errorf("%w: node %s belongs to another cluster, %s", driver.ErrInvalid, candidate.Self.Name, candidate.ClusterID)
	}
	for _, info := range []nodeInfo{n.info(), candidate} {
		if info.Standalone {
			return fmt.Errorf("%w: node %s is standalone; restart it with the addresses of its peers", driver.ErrInvalid, info.Self.Name)
		}
	}
	node := candidate.Self
	known, isMember := n.member(node.ID)
	if !isMember {
		if candidate.LastIndex > 0 {
			return fmt.Errorf("%w: node %s was removed; restart it on an empty data directory", driver.ErrInvalid, node.Name)
		}
		return nil
	}
	if original, err := n.probe(ctx, known.Endpoint); candidate.Copy || err == nil && original.Self != node {
		return fmt.Errorf("%w: node %s runs on a copy of the data directory of %s", driver.ErrInvalid, node.Name, known.Name)
	}
	return nil
}

// promote makes a member a voter. This runs on the leader.
func (n *Node) promote(ctx context.Context, ref string) error {
	m, err := n.resolve(ref)
	if err != nil || m.Voter {
		return err
	}
	if err := n.checkGrowth(ctx); err != nil {
		return err
	}
	return n.awaitChange("member promoted to voter", m.Endpoint, n.raft.AddVoter(m.RaftID(), m.RaftAddr(), 0, 0))
}

// remove runs on the leader, which leaves its own removal to its successor.
func (n *Node) remove(ctx context.Context, ref string) error {
	m, err := n.resolve(ref)
	if err != nil {
		return err
	}
	remaining := n.probeAll(ctx, n.votersExcept(m.ID))
	if reachable, voters := countVoters(remaining); reachable <= voters/2 {
		advice := ""
		if reachable < voters {
			advice = "; start or remove the unreachable members first"
		}
		return fmt.Errorf("%w: removing %s would leave %d reachable voters of %d, which is no majority%s",
			driver.ErrInvalid, m.Name, reachable, voters, advice)
	}
	if m.ID != n.self.ID {
		if len(remaining) == 1 { // this node must not wait for the removed ones
			if err := n.advance(formation.Moment.NoteShrink); err != nil {
				return err
			}
		}
		return n.awaitChange("member removed", m.Endpoint, n.raft.RemoveServer(m.RaftID(), 0, 0))
	}
	if _, err := n.transfer(ctx, ""); err != nil {
		return err
	}
	return errNotLeader
}

func countVoters(members []probed) (reachable, voters int) {
	for _, m := range members {
		if m.Voter {
			voters++
			if m.err == nil {
				reachable++
			}
		}
	}
	return reachable, voters
}

func (n *Node) awaitChange(event string, node endpoint, change raft.Future) error {
	if err := change.Error(); err != nil {
		return fmt.Errorf("raftlock: the membership change for %s was not confirmed: %w", node.Name, err)
	}
	n.cfg.Logger.Info(event, "id", node.ID, "name", node.Name, "addr", node.Addr)
	return nil
}
