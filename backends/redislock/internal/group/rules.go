package group

import (
	"slices"
	"time"
)

// Rules holds the settings that all clients of a group share.
type Rules struct {
	// Replicas is the least number of replicas in a quorum, at least 1.
	Replicas int
	// Pause is the longest TTL plus a margin.
	Pause time.Duration
}

// MaxReplicas is the most replicas that a primary may have. The least quorum is then half
// of the servers, so the other half is no majority when a primary has lost the marker.
func (r Rules) MaxReplicas() int { return 2*r.Replicas + 1 }

// quorum is the number of members that must have each grant, including the primary.
func (r Rules) quorum(m Marker) int { return max(r.Replicas, len(m.Members)/2) + 1 }

// acks returns how many acknowledgements in the primary's term prove a quorum. WAIT does
// not say who has acknowledged, so each replica that does not respond must be taken for a member.
func (r Rules) acks(p Primary, m Marker) int {
	connected := append(p.followers(), m.self(p))
	mayBeMissing := len(among(m.Members, connected)) - r.quorum(m)
	return len(p.Replicas) - mayBeMissing
}

// remaining returns the rest of the pause. It reports false if the pause has not begun.
func (r Rules) remaining(p Primary, m Marker) (time.Duration, bool) {
	if m.Term != p.Term || len(m.Members) == 0 || m.Since.IsZero() || m.Since.After(p.Now) {
		return 0, false
	}
	return max(m.Since.Add(r.Pause).Sub(p.Now), 0), true
}

func (r Rules) pauseIsOver(p Primary, m Marker) bool {
	remaining, begun := r.remaining(p, m)
	return begun && remaining == 0
}

// complete reports whether all listed servers are present, and all replicas are live.
func complete(p Primary, m Marker) bool {
	return len(without(m.listed(), m.present(p)...)) == 0 && len(p.live()) == len(p.Replicas)
}

// newcomers returns the servers that may begin to join.
func (r Rules) newcomers(p Primary, m Marker) []string {
	if len(m.Members) == 0 || !complete(p, m) {
		return nil
	}
	addrs := without(m.present(p), m.listed()...)
	room := max(r.MaxReplicas()+1-len(m.listed()), 0)
	return addrs[:min(len(addrs), room)]
}

// outdated reports whether propose and confirm may change the marker.
func (r Rules) outdated(p Primary, m Marker) bool {
	_, begun := r.remaining(p, m)
	switch {
	case p.Online == 0:
		return false
	case !begun, m.self(p) == "", len(m.Forget) > 0:
		return true
	case m.Shrunk && r.pauseIsOver(p, m):
		return true
	}
	return len(r.newcomers(p, m)) > 0 || len(m.Joining) > 0 && complete(p, m)
}

// propose returns the marker that the replicas are asked to acknowledge.
func (r Rules) propose(p Primary, id Identity, m Marker) Marker {
	m = m.followNodes(id.Nodes)
	if !slices.Contains(m.listed(), m.self(p)) || id.Nodes[id.Addr] != "" {
		m.Primary, m.PrimaryReplID = id.Addr, p.Term.ReplID
	}
	if id.Nodes != nil && foreign(p, m) {
		m = Marker{Primary: m.Primary, PrimaryReplID: m.PrimaryReplID}
	}
	if len(m.Members) == 0 && len(p.live()) > 0 && m.older.replicas <= r.MaxReplicas() {
		m.Members = m.present(p)
	}
	m.Joining = slices.Concat(m.Joining, r.newcomers(p, m))
	return m.followNodes(id.Nodes)
}

// foreign reports whether a cluster slot has brought the marker of another shard.
func foreign(p Primary, m Marker) bool {
	inherited := m.Term.ReplID == p.Term.ReplID || m.Term.ReplID == p.FormerReplID
	return !inherited && len(m.Members) > 0 && len(p.live()) > 0 && len(among(m.Members, m.present(p))) == 0
}

// confirm returns the marker after some replicas have acknowledged it in the primary's term.
func (r Rules) confirm(p Primary, id Identity, m Marker, acked int) Marker {
	spare := acked - r.acks(p, m)
	if spare >= 0 {
		m.Since = followedSince(p, id, m, spare)
		m.Term, m.Followers, m.older.term = p.Term, p.followers(), p.Term
	}
	if acked >= len(p.Replicas) && complete(p, m) {
		m.Members, m.Joining = m.listed(), nil
	}
	m.older.replicas = max(m.older.replicas, len(m.Members)-1)
	if r.pauseIsOver(p, m) {
		m.Shrunk = false
	}
	return r.forget(p, m, spare >= 0)
}

// followedSince returns the time from which a quorum has followed the primary without a
// break. The quorum does not need the spare acknowledgements, so that many replicas may
// have attached later.
func followedSince(p Primary, id Identity, m Marker, spare int) time.Time {
	since := p.Now
	arrivals, known := p.Term.arrivalsSince(m.Term)
	// The counters do not say who has attached, except that a new address has.
	arrivals -= len(without(distinct(p.live()), slices.Concat(m.Followers, m.Members)...))
	if known && arrivals <= spare && !m.Since.IsZero() && m.Since.Before(since) {
		since = m.Since
	}
	if spare < len(id.Ages) && !m.Shrunk {
		attached := p.Now.Add(-slices.Sorted(slices.Values(id.Ages))[spare])
		if attached.Before(since) {
			since = attached
		}
	}
	return since
}

// inheritedSince returns the start of a marker's pause after some replicas have acknowledged
// it. That is the start which the primary's former marker would have now, if it is earlier.
// The quorum is one of the former members, because the new list may lack some of them.
func (r Rules) inheritedSince(p Primary, m, former Marker, acked int) time.Time {
	spare := acked - r.acks(p, former)
	stayed := spare >= 0 && followedSince(p, Identity{}, former, spare).Before(p.Now)
	if stayed && former.Since.Before(m.Since) {
		return former.Since
	}
	return m.Since
}

// mayInherit reports whether a former marker would shorten the pause if all live replicas responded.
func (r Rules) mayInherit(p Primary, m, former Marker) bool {
	return r.inheritedSince(p, m, former, len(p.live())).Before(m.Since)
}

// forget removes the servers that an operator has named, unless they are present.
func (r Rules) forget(p Primary, m Marker, hasQuorum bool) Marker {
	gone := without(m.Forget, m.present(p)...)
	members := without(m.Members, gone...)
	if len(members) < len(m.Members) {
		// Replicas that leave do not change the term. If no quorum has stayed, they may
		// have granted locks elsewhere, so the pause begins again.
		if !hasQuorum {
			m.Since = time.Time{}
		}
		m.Shrunk = !r.pauseIsOver(p, m)
		m.older.replicas = max(len(members)-1, 0)
	}
	m.Members, m.Joining, m.Forget = members, without(m.Joining, gone...), nil
	if len(m.Members) == 0 {
		m.Joining = nil // propose lists the servers anew
	}
	return m
}
