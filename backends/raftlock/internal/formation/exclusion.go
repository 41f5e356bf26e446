package formation

import (
	"cmp"
	"fmt"
	"slices"
)

// detectExclusion finds that the node can never have a leader again, although its
// peers have one. Starting more nodes or merging clusters does not help such a node.
func (m Moment) detectExclusion(s Survey) *Refusal {
	if !m.MissesLeader() {
		return nil
	}
	return cmp.Or(m.detectRemoval(s), m.detectSuccessor(s.Responses))
}

// omitsSelf reports whether a node of this cluster has a leader, and a membership
// without this node.
func (m Moment) omitsSelf(r Report) bool {
	includesSelf := slices.ContainsFunc(r.Members, func(member Endpoint) bool { return member.ID == m.Self.ID })
	return r.ClusterID == m.Cluster.ID && r.Leader.ID != "" && len(r.Members) > 0 && !includesSelf
}

// Witnesses returns the nodes that can confirm this node's removal, if a response
// suggests it. They must be probed anew, because the survey may have begun before
// this node was added.
func (m Moment) Witnesses(responses []Response) []Endpoint {
	if !m.MissesLeader() {
		return nil
	}
	var witnesses []Endpoint
	for _, p := range responses {
		if m.omitsSelf(p.Report) {
			unseen := filter(p.Members, func(member Endpoint) bool { return !slices.Contains(witnesses, member) })
			witnesses = append(witnesses, unseen...)
		}
	}
	return witnesses
}

// detectRemoval needs the word of a leader and of a majority that follows it. A
// single peer may be behind, and a leader may be deposed.
func (m Moment) detectRemoval(s Survey) *Refusal {
	for _, p := range s.Responses {
		if !m.omitsSelf(p.Report) {
			continue
		}
		leader := p.Leader
		confirming := filter(s.Witnesses, func(w Response) bool { return m.omitsSelf(w.Report) && w.Leader.ID == leader.ID })
		agreeing := filter(p.Members, func(member Endpoint) bool { return responds(member.ID, confirming) })
		if isMajority(len(agreeing), len(p.Members)) && responds(leader.ID, confirming) {
			return &Refusal{Cause: Removed, Detail: fmt.Sprintf("The leader, %s at %s, has a membership without it.", leader.Name, leader.Addr)}
		}
	}
	return nil
}

// detectSuccessor finds a working cluster at the addresses of so many voters that
// the rest are no majority. An old member that returns after a restore sees this.
func (m Moment) detectSuccessor(responses []Response) *Refusal {
	successors := filter(responses, func(p Response) bool {
		return p.ClusterID != "" && p.ClusterID != m.Cluster.ID && works(p.Report, responses)
	})
	displacing := m.displaceMajority(m.voters(), successors, responses)
	if len(displacing) == 0 {
		return nil
	}
	return &Refusal{Cause: Succeeded, Detail: m.DescribeForeign(displacing[0])}
}

func (m Moment) voters() []Endpoint {
	var voters []Endpoint
	for _, member := range m.Members {
		if member.Voter {
			voters = append(voters, member.Endpoint)
		}
	}
	return voters
}

// displaceMajority returns the strangers that are at the addresses of members which
// respond nowhere. It returns nil if the other members are still a majority.
func (m Moment) displaceMajority(members []Endpoint, strangers, responses []Response) []Response {
	var displacing []Response
	for _, member := range members {
		i := slices.IndexFunc(strangers, func(p Response) bool { return p.Addr == member.Addr })
		if i >= 0 && member.ID != m.Self.ID && !responds(member.ID, responses) {
			displacing = append(displacing, strangers[i])
		}
	}
	if isMajority(len(members)-len(displacing), len(members)) {
		return nil
	}
	return displacing
}

// AdviceOnForeign says what to do about a peer of another cluster. One that this
// cluster has succeeded cannot be merged, because it never reports its leases.
func (m Moment) AdviceOnForeign(peer Report) string {
	left := filter(peer.Members, func(old Endpoint) bool {
		displaced := slices.ContainsFunc(m.Members, func(member Member) bool { return member.Addr == old.Addr && member.ID != old.ID })
		return old.ID == peer.Self.ID || !displaced
	})
	if m.Leader.ID == "" || peer.Leader.ID != "" || len(left) == 0 || isMajority(len(left), len(peer.Members)) {
		return mergeAdvice
	}
	return "That peer's cluster has lost its majority to this one. If this one was not restored from its backup, " +
		"take a backup from the peer and restore it here first. Then stop the peer, and start it on an empty data directory."
}
