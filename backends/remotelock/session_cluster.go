package remotelock

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// This file keeps a backend to one cluster. Two clusters would each grant the same key.

var (
	errForeignCluster = errors.New("the node is not in the cluster that this client has used; if that was replaced, restart the client")
	errNoCluster      = errors.New("the node is in no cluster: it has lost its data, or is still joining")
	errMinority       = errors.New("the node is not in the cluster of most listed nodes")
)

// clusterID returns "" unless the address has responded and is in a Raft cluster.
func (p probe) clusterID() string {
	if p.node == nil {
		return ""
	}
	return p.node.info.ClusterId
}

// checkOneCluster fails if the nodes that responded are in several clusters.
func checkOneCluster(probes []probe) error {
	var first probe
	for _, p := range probes {
		switch {
		case p.clusterID() == "":
		case first.clusterID() == "":
			first = p
		case p.clusterID() != first.clusterID():
			return apiconv.NotApplied(storeerr.Refused(fmt.Errorf("%s and %s belong to different clusters; "+
				"if they should be one, dlm cluster status on either alone says how to merge them", first.addr, p.addr)))
		}
	}
	return nil
}

// keepOneCluster settles a conflict between clusters in favour of the one that has
// more than half of the addresses. It turns the probes of the others into failures.
//
// Addresses that did not respond count against each cluster. Otherwise two clients
// with the same endpoints could choose differently, depending on which nodes are down.
func keepOneCluster(probes []probe) ([]probe, error) {
	conflict := checkOneCluster(probes)
	if conflict == nil {
		return probes, nil
	}
	majority := majorityCluster(probes)
	if majority == "" {
		return nil, conflict
	}
	return apiconv.Map(probes, func(p probe) probe {
		if p.err == nil && p.clusterID() != majority {
			return probe{addr: p.addr, err: errMinority}
		}
		return p
	}), nil
}

// majorityCluster returns the cluster of more than half of the addresses, or "".
func majorityCluster(probes []probe) string {
	clusters := make(map[string]string) // by address, which several endpoints can share
	for _, p := range probes {
		if !inUnusedFamily(p, probes) {
			clusters[p.addr] = max(clusters[p.addr], p.clusterID())
		}
	}
	votes := make(map[string]int)
	for _, id := range clusters {
		votes[id]++
		if id != "" && votes[id] > len(clusters)/2 {
			return id
		}
	}
	return ""
}

// inUnusedFamily reports whether no node responded over an address's IP version. A
// name such as localhost has both versions, and its node must not count twice.
func inUnusedFamily(p probe, probes []probe) bool {
	addr, err := netip.ParseAddrPort(p.addr)
	if err != nil {
		return false // a name that was not resolved
	}
	return !slices.ContainsFunc(probes, func(other probe) bool {
		return other.node != nil && strings.HasPrefix(other.addr, "[") == addr.Addr().Is6()
	})
}

// explainLostMajority returns advice if the nodes look like a cluster of which most
// members have come back empty, and otherwise "". No single node's error says so: the
// survivors only miss a leader, and the others wait for one to add them.
func explainLostMajority(probes []probe) string {
	var empty, survivors []string
	for _, p := range probes {
		switch {
		case p.node == nil:
		case p.node.info.Available || p.node.info.Leader:
			return ""
		case p.clusterID() == "":
			empty = append(empty, p.addr)
		default:
			survivors = append(survivors, p.addr)
		}
	}
	if len(survivors) == 0 || len(empty) < len(survivors) {
		return ""
	}
	slices.Sort(empty)
	slices.Sort(survivors)
	return fmt.Sprintf("the cluster's data is on %s, but not on %s. %s",
		strings.Join(survivors, ", "), strings.Join(empty, ", "), apiconv.LostMajorityAdvice)
}

// advise adds the node's advice, if it has any, to the message of an error that says
// that the node cannot serve. It accepts nil.
func (n *node) advise(e *dlmv1.Error) {
	if advice := n.advice.Load(); advice != nil && e.GetReason() == dlmv1.Reason_REASON_UNAVAILABLE {
		e.Message += "; " + *advice
	}
}

// rejectForeign excludes a node that does not know this backend's locks.
func (s *selector) rejectForeign(p probe) probe {
	if p.err != nil {
		return p
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.checkCluster(p.clusterID()); err != nil {
		return probe{addr: p.addr, err: err}
	}
	return p
}

// pinCluster binds the backend to the cluster that has served a request, and fails
// if it is bound to another. The node may have had no cluster when it was selected.
func (s *selector) pinCluster(id string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.clusterID == "" {
		s.clusterID = id
	}
	return s.checkCluster(id)
}

// pinned reports whether the backend is bound to a cluster.
func (s *selector) pinned() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.clusterID != ""
}

// checkCluster fails if the backend is bound to another cluster. The mutex is held.
func (s *selector) checkCluster(id string) error {
	switch {
	case s.clusterID == "" || s.clusterID == id:
		return nil
	case id == "":
		return errNoCluster
	}
	return errForeignCluster
}
