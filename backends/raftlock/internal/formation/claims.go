package formation

import (
	"maps"
	"slices"
	"time"
)

// maxClaims bounds the clusters whose claims a node remembers.
const maxClaims = 16

// claim says that a cluster has dialled this node's address for another node. That
// cluster had a member here, most likely this one before it lost its disk.
type claim struct {
	last time.Time
	// early says that the claim began while the node was starting on an empty directory.
	early bool
}

// claimInterval is the time within which a cluster dials a member that it misses.
func (m Moment) claimInterval() time.Duration { return m.Timing.StallTimeout() }

// NoteClaim records that a cluster has dialled this address for another node. maxTTL
// is that cluster's, or 0. The result says that the claim is new, so a survey is due.
func (m Moment) NoteClaim(cluster string, maxTTL time.Duration) (isNew bool) {
	if cluster == "" || cluster == m.Cluster.ID {
		return false
	}
	m.meet(anyPeer, maxTTL)
	old, known := m.claims[cluster]
	if known || len(m.claims) < maxClaims {
		early := m.startedNew && m.uptime() < m.claimInterval()
		m.claims[cluster] = claim{last: m.now, early: old.early || early}
	}
	return !known
}

// CheckClaims refuses to serve or join a cluster if only others expect a member at
// this address. A standalone node never forgets a claim, because the claimant's leases
// outlast it. A larger cluster heeds only early claims, so a stale node cannot stop it.
func (m Moment) CheckClaims(cluster string) *Refusal {
	if !m.Standalone() {
		maps.DeleteFunc(m.claims, func(_ string, c claim) bool { return m.now.Sub(c.last) > m.claimInterval() })
	}
	var claimants []string
	for id, c := range m.claims {
		if c.early || !m.established() {
			claimants = append(claimants, id)
		}
	}
	if len(claimants) == 0 || slices.Contains(claimants, cluster) {
		return nil
	}
	detail := "That cluster is " + slices.Min(claimants) + "."
	if m.Cluster.ID != "" {
		return &Refusal{Cause: ClaimedWithData, Detail: detail, Mergeable: true}
	}
	return &Refusal{Cause: Claimed, Detail: detail}
}
