package formation

import (
	"errors"
	"fmt"
	"slices"

	"github.com/go-dlm/dlm"
)

// Plan is the next step of a node that has no log. The zero value means to wait.
type Plan struct {
	// Join is the cluster whose leader the node asks to add it.
	Join string
	// Founders are the voters of a cluster that the node creates, with this Origin.
	Founders []Endpoint
	Origin   Origin
	// Restored says that the origin is the operator's. Otherwise any delay is inherited.
	Restored bool
}

// Plan finds the cluster of a node that has no log, from the responses of the other
// listed peers. The error says why it must wait. Creating a cluster needs all peers to
// be new, so a member that has lost its disk never starts a second one.
func (m Moment) Plan(peers []Response) (Plan, error) {
	m.meetAll(peers)
	switch {
	case m.AwaitAdd:
		return Plan{}, errors.New("it has not been added yet")
	case m.verdict != nil: // a standalone node that may have been a member
		return Plan{}, nil
	case len(peers) > 0 && m.uptime() < 2*m.Timing.PollInterval():
		return Plan{}, nil // a leader that misses a member at this address dials it by then
	}
	cluster, err := m.chooseCluster(peers)
	if err != nil {
		return Plan{}, err
	}
	if r := m.CheckClaims(cluster); r != nil {
		return Plan{}, r
	}
	if slices.ContainsFunc(peers, hasCluster) {
		return Plan{Join: cluster}, nil
	}
	return m.planCreation(peers)
}

func hasCluster(p Response) bool { return p.ClusterID != "" }

// chooseCluster returns the cluster to join, or "" if all peers are new. A working
// cluster takes precedence over nodes that run alone or have lost their majority.
func (m Moment) chooseCluster(peers []Response) (string, error) {
	if m.Cluster.ID != "" {
		return m.Cluster.ID, nil
	}
	candidates := filter(peers, hasCluster)
	if len(candidates) == 0 {
		return "", nil
	}
	working := filter(candidates, func(p Response) bool { return works(p.Report, candidates) })
	if len(working) > 0 {
		candidates = working
	}
	first := candidates[0]
	for _, p := range candidates {
		if p.ClusterID != first.ClusterID {
			detail := fmt.Sprintf("Peer %s is in cluster %s, and %s in %s.", first.Addr, first.ClusterID, p.Addr, p.ClusterID)
			return "", &Refusal{Cause: DividedPeers, Detail: detail}
		}
	}
	return first.ClusterID, nil
}

func (m Moment) planCreation(peers []Response) (Plan, error) {
	founders := []Report{m.Report()}
	for _, p := range peers {
		if err := m.checkFounder(p); err != nil {
			return Plan{}, err
		}
		founders = append(founders, p.Report)
	}
	if len(peers) > 0 && m.Peers[0] != m.Self.Addr {
		return Plan{}, nil // the first in the sorted list creates the cluster
	}
	var plan Plan
	var inherited Origin
	for _, f := range founders {
		plan.Founders = append(plan.Founders, f.Self)
		plan.Origin.TokenFloor = max(plan.Origin.TokenFloor, f.Restore.TokenFloor)
		plan.Origin.GrantDelay = max(plan.Origin.GrantDelay, f.Restore.GrantDelay)
		inherited.GrantDelay = max(inherited.GrantDelay, min(f.Pause, dlm.MaxTTL))
	}
	// A restore says how long the old leases can last, so it replaces the founders' guess.
	plan.Restored = plan.Origin != Origin{}
	if !plan.Restored {
		plan.Origin = inherited
	}
	// A node that is bound to a cluster, but has no log, can create only that cluster,
	// whose delay is fixed.
	if m.Cluster.ID != "" && m.Cluster.GrantDelay < plan.Origin.GrantDelay {
		return Plan{}, errors.New("the cluster that it was joining is gone; restart this node, and no other, on an empty data directory")
	}
	return plan, nil
}

func (m Moment) checkFounder(p Response) error {
	switch {
	case p.Err != nil:
		return p.Err
	case p.Self.Addr != p.Addr:
		return fmt.Errorf("peer %s advertises itself as %q; list that address", p.Addr, p.Self.Addr)
	case !m.lists(m.Self.Addr):
		return fmt.Errorf("no peer has a cluster yet, and the peer list lacks this node's address %s", m.Self.Addr)
	case !slices.Equal(p.Peers, m.Peers):
		return fmt.Errorf("peer %s has a different peer list, %q", p.Addr, p.Peers)
	}
	return nil
}
