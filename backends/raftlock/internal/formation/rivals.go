package formation

import (
	"maps"
	"slices"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
)

// A split ends when an operator empties the directories of all clusters but one. The
// conflict ends as soon as the others are gone, but their leases do not. This file
// makes the remaining cluster respect those leases, and their tokens.

// Rival is the cluster of a peer that this node has been in conflict with.
type Rival struct {
	Cluster string        `json:"cluster"`
	MaxTTL  time.Duration `json:"max_ttl"`
	// Halted says that all its members had stopped granting and renewing. Only then
	// does End bound its leases. A zero End means that it had none.
	Halted bool      `json:"halted,omitempty"`
	End    time.Time `json:"end,omitzero"`
}

// remaining returns how long its leases can last from now, if it granted nothing after gone.
func (r Rival) remaining(gone, now time.Time) time.Duration {
	if r.Halted {
		return min(r.End.Sub(now), dlm.MaxTTL)
	}
	return min(r.MaxTTL, dlm.MaxTTL) - now.Sub(gone)
}

// observe updates the record from the report of a peer, and those of its fellow members.
// It changes nothing for the remnant of a cluster, which neither grants nor reports.
func (r Rival) observe(peer Report, responses []Response, now time.Time) Rival {
	if r.Cluster != peer.ClusterID {
		r = Rival{Cluster: peer.ClusterID}
	}
	fellows := filter(responses, func(p Response) bool {
		return p.ClusterID == peer.ClusterID && (!peer.Alone || p.Instance == peer.Instance)
	})
	var remains *Remains
	var granting bool
	for _, p := range fellows {
		r.MaxTTL = max(r.MaxTTL, p.Limits.TTL)
		if !p.Halted && (p.Alone || p.Standalone || works(p.Report, fellows)) {
			granting = true
		}
		if p.Remains != nil {
			remains = p.Remains
			r.MaxTTL = max(r.MaxTTL, remains.Lease)
		}
	}
	unseen := !peer.Alone && slices.ContainsFunc(peer.Members, func(member Endpoint) bool { return !responds(member.ID, fellows) })
	switch {
	case granting:
		r.Halted, r.End = false, time.Time{}
	case remains == nil || unseen:
	case remains.Lease > 0:
		r.Halted, r.End = true, now.Add(remains.Lease)
	default:
		r.Halted, r.End = true, time.Time{}
	}
	return r
}

// trackRivals records the conflicts in a survey, and forgets those that a merge or
// a corrected peer list has settled.
func (m Moment) trackRivals(responses []Response) {
	rivals := m.Record.Rivals
	for _, p := range m.listed(responses) {
		old, known := rivals[p.Addr]
		foreign := m.IsForeign(p.Report)
		switch {
		case foreign && !m.alone() && !slices.Contains(p.Peers, m.Self.Addr):
			delete(rivals, p.Addr)
		case foreign && known, m.conflictsWith(p, responses):
			rivals[p.Addr] = old.observe(p.Report, responses, m.now)
		case known && m.isMember(p.Self.ID): // the leader has applied Inheritance
			maps.DeleteFunc(rivals, func(_ string, r Rival) bool { return r.Cluster == old.Cluster })
		}
	}
	maps.DeleteFunc(rivals, func(addr string, r Rival) bool {
		// A cluster of one keeps the report of an unlisted node, which may yet join it.
		mayJoin := m.alone() && r.Halted && r.End.After(m.now)
		return !m.lists(addr) && !mayJoin
	})
}

// NoteProbe records the report that a halted node sends with its probes. It returns
// whether the response must carry the [Remains] of this node's cluster.
func (m Moment) NoteProbe(sender Report) (sendRemains bool) {
	if !m.IsForeign(sender) {
		return false
	}
	m.noteToken(sender)
	if m.alone() && sender.Alone {
		addr := sender.Self.Addr
		m.Record.Rivals[addr] = m.Record.Rivals[addr].observe(sender, []Response{{Report: sender}}, m.now)
	}
	return m.alone() || m.verdict.Conflict()
}

// awaitRivals refuses while the leases of an ended conflict can last. The pause does not
// enter the log yet, because the other cluster may just be restarting with corrected peers.
func (m Moment) awaitRivals() *Refusal {
	var r *Refusal
	for _, addr := range m.Peers {
		if m.Record.Rivals[addr].remaining(m.lastConflict, m.now) <= 0 {
			delete(m.Record.Rivals, addr)
		} else if r == nil {
			r = &Refusal{Cause: RivalLeases, Detail: "That peer is " + addr + "."}
		}
	}
	return r
}

// Inheritance returns what the leader must commit before it adds the node at an
// address, which may have been in another cluster. Tokens continue above those that
// were reported, and grants pause for the leases of the rivals.
func (m Moment) Inheritance(addr string) Origin {
	origin := Origin{TokenFloor: min(m.Record.Token, state.MaxTokenFloor)}
	_, wasRival := m.Record.Rivals[addr]
	if !wasRival && !m.alone() {
		return origin
	}
	for at, r := range m.Record.Rivals {
		if at == addr || m.lists(at) {
			origin.GrantDelay = max(origin.GrantDelay, r.remaining(m.now, m.now))
		}
	}
	return origin
}

// NoteInherited follows the commit of an [Moment.Inheritance] with a delay. The pause
// in the log now covers the rivals.
func (m Moment) NoteInherited() { clear(m.Record.Rivals) }
