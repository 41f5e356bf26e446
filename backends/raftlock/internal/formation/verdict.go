package formation

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Survey is the result of probing every address that a node knows.
type Survey struct {
	Responses []Response
	// Witnesses has the responses of [Moment.Witnesses], which were probed afterwards.
	Witnesses []Response
}

// Decide sets the verdict from a survey that [Moment.Observe] has seen. It returns
// the verdict, and how long the next survey can wait.
func (m Moment) Decide(s Survey) (verdict *Refusal, next time.Duration) {
	if !m.verdict.HasCause(Copy) {
		m.verdict = cmp.Or(m.detectCopy(s.Responses), m.detectExclusion(s), m.detectSplit(s.Responses))
	}
	if m.verdict == nil {
		m.verdict = m.awaitRivals()
	}
	seesForeign := slices.ContainsFunc(s.Responses, func(p Response) bool { return m.IsForeign(p.Report) })
	switch {
	case m.verdict.Conflict():
		m.lastConflict = m.now
		next = m.Timing.Heartbeat
	case m.verdict != nil: // it ends as soon as a peer acts
		next = 0
	case seesForeign:
		next = m.Timing.Heartbeat
	default:
		next = 20 * m.Timing.Heartbeat
	}
	return m.verdict, next
}

// detectSplit refuses if another cluster is known to exist, or if a cluster of one
// cannot rule that out.
func (m Moment) detectSplit(responses []Response) *Refusal {
	// A new node with peers is about to choose its cluster. Plan checks the claims for that one.
	if m.Cluster.ID != "" || m.Standalone() {
		if r := m.CheckClaims(m.Cluster.ID); r != nil {
			return r
		}
	}
	if m.Standalone() && m.uptime() < m.claimInterval() {
		return &Refusal{Cause: Starting}
	}
	peers := m.listed(responses)
	for _, p := range peers {
		if m.conflictsWith(p, responses) {
			return &Refusal{Cause: ForeignPeer, Detail: m.DescribeForeign(p), Mergeable: true}
		}
	}
	if m.alone() {
		return m.awaitPeers(peers)
	}
	return nil
}

// conflictsWith reports whether a listed peer stops this node. Any other cluster stops
// a cluster of one. A larger one stops only for a working cluster that lists it too.
func (m Moment) conflictsWith(p Response, responses []Response) bool {
	if !m.IsForeign(p.Report) {
		return false
	}
	return m.alone() || works(p.Report, responses) && slices.Contains(p.Peers, m.Self.Addr)
}

// ForeignPeers returns the listed peers that belong to other clusters.
func (m Moment) ForeignPeers(responses []Response) []Response {
	return filter(m.listed(responses), func(p Response) bool { return m.IsForeign(p.Report) })
}

// DescribeForeign explains why [Moment.IsForeign] is true of a peer.
func (m Moment) DescribeForeign(p Response) string {
	if m.isTwin(p.Report) {
		return fmt.Sprintf("Peer %s runs on a copy of this node's data directory.", p.Addr)
	}
	return fmt.Sprintf("Peer %s is in cluster %s, and this node in cluster %s.", p.Addr, p.ClusterID, m.Cluster.ID)
}

// awaitPeers holds back a cluster of one until the nodes that it expects have joined.
// One that does not respond may be running alone, and a new one may join another
// cluster. It does not expect the nodes that it has removed.
func (m Moment) awaitPeers(peers []Response) *Refusal {
	if m.AwaitAdd && !m.Record.Shrunk {
		return &Refusal{Cause: AwaitsAdd}
	}
	var r *Refusal
	for _, p := range peers {
		switch {
		case m.isMember(p.Self.ID), slices.Contains(m.Record.Former, p.Addr):
		case p.Err != nil:
			return &Refusal{Cause: SilentPeer, Detail: "Peer " + p.Addr + " does not respond."}
		default:
			r = &Refusal{Cause: PeerNotJoined, Detail: "Peer " + p.Addr + " has not joined yet."}
		}
	}
	return r
}

// CheckGrowth returns why a cluster of one must not add or promote a member. With a
// second voter it would grant again, so it would grow out of a split. It may grow
// only if new members are all that it waits for.
func (m Moment) CheckGrowth(responses []Response) *Refusal {
	if !m.alone() {
		return nil
	}
	r := m.detectSplit(responses)
	if r.HasCause(AwaitsAdd) || r.HasCause(PeerNotJoined) {
		return nil
	}
	return r
}

// PromotionFailed returns the refusal of a node that was denied its vote, or nil. It
// forwards its calls to the leader, so it must not grant what a cluster of one refuses.
func (m Moment) PromotionFailed(reason error) *Refusal {
	if len(m.voters()) > 1 {
		return nil
	}
	return &Refusal{Cause: NotPromoted, Detail: "The leader reports: " + strings.TrimSuffix(reason.Error(), ".") + "."}
}

// detectCopy refuses if this node runs on a copy of the data directory of a running
// member. The copy has the shorter log, or started later. Copies of a cluster of one
// are separate clusters, which detectSplit finds.
func (m Moment) detectCopy(responses []Response) *Refusal {
	for _, twin := range responses {
		if !m.isTwin(twin.Report) || twin.Copy || twin.Alone || m.alone() {
			continue
		}
		older := twin.Uptime > m.uptime() || twin.Instance == "" // an older release reports neither
		if twin.LastIndex > m.LastIndex || twin.LastIndex == m.LastIndex && older {
			return &Refusal{Cause: Copy, Detail: "That member is " + twin.Self.Name + " at " + twin.Addr + "."}
		}
	}
	return nil
}
