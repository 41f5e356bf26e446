package formation

import (
	"cmp"
	"maps"
	"time"

	"github.com/go-dlm/dlm"
)

// Record is what a node remembers across restarts about nodes outside its cluster.
// Its JSON is a stored format.
type Record struct {
	// Shrunk says that all other voters were removed, and Former is the peer list of
	// that time. The node does not wait for those peers.
	Shrunk bool     `json:"shrunk,omitempty"`
	Former []string `json:"former,omitempty"`
	// Met has the maximum TTL of the clusters that the node met before it had one,
	// by peer address. Its values only rise.
	Met map[string]time.Duration `json:"met,omitempty"`
	// Token is the highest one that another cluster has reported.
	Token int64 `json:"token,omitempty"`
	// Rivals has the clusters whose leases may outlast a conflict, by peer address.
	Rivals map[string]Rival `json:"rivals,omitempty"`
}

// clone returns a copy whose maps are not nil.
func (r Record) clone() Record {
	copied := r
	copied.Met = make(map[string]time.Duration)
	copied.Rivals = make(map[string]Rival)
	maps.Copy(copied.Met, r.Met)
	maps.Copy(copied.Rivals, r.Rivals)
	return copied
}

// Observe records what a survey shows of other clusters.
func (m Moment) Observe(responses []Response) {
	m.meetAll(m.listed(responses))
	m.trackRivals(responses)
	for _, p := range responses {
		m.noteToken(p.Report)
	}
}

// NoteShrink precedes the removal of the last other voter.
func (m Moment) NoteShrink() {
	m.Record.Shrunk = true
	m.Record.Former = m.Peers
}

// Past is what a data directory still shows of the node's earlier memberships.
type Past struct {
	// HadOtherVoters says that a membership in the log or the snapshot has another voter.
	HadOtherVoters bool
	// CompactedAddr is the node's address in the snapshot's membership. It is empty if
	// there is no snapshot, or if the membership had never changed before it.
	CompactedAddr string
	// Unrecorded says that only releases without a [Record] have used the directory.
	Unrecorded bool
}

// MayHaveShrunk reports whether [Moment.RecoverShrink] can have an effect.
func (m Moment) MayHaveShrunk() bool { return m.alone() && !m.Standalone() && !m.Record.Shrunk }

// RecoverShrink makes up for a [Moment.NoteShrink] that an older release did not store.
// If a snapshot hides what the change of membership was, the node gets the benefit of
// the doubt: it has been granting at this address, and an upgrade must not stop that.
func (m Moment) RecoverShrink(p Past) {
	hiddenChange := p.Unrecorded && p.CompactedAddr == m.Self.Addr
	if m.MayHaveShrunk() && (p.HadOtherVoters || hiddenChange) {
		m.NoteShrink()
	}
}

// anyPeer stands for the address of a cluster that has dialled this node for a member.
const anyPeer = ""

// meet records that a node without a cluster has met one at an address. Nodes that
// lose their disks faster than they are replaced all end up new, and create a
// cluster. That one must wait for the leases of the one that they met.
func (m Moment) meet(addr string, maxTTL time.Duration) {
	if m.Cluster.ID != "" {
		return
	}
	maxTTL = cmp.Or(maxTTL, m.Limits.TTL) // an older release does not send it
	m.Record.Met[addr] = max(m.Record.Met[addr], min(maxTTL, dlm.MaxTTL))
}

func (m Moment) meetAll(peers []Response) {
	for _, p := range peers {
		if hasCluster(p) {
			m.meet(p.Addr, p.Limits.TTL)
		}
	}
}

// inheritedPause returns how long the leases of an earlier cluster can outlast the
// creation of a new one. That is a whole maximum TTL, because the earlier one may
// have granted until just now. A cluster at an address that is no longer listed was
// listed by mistake. The result is 0 once the node has a log.
func (m Moment) inheritedPause() time.Duration {
	if m.LastIndex > 0 {
		return 0
	}
	var pause time.Duration
	if m.PauseIfEmpty {
		pause = m.Limits.TTL
	}
	for addr, maxTTL := range m.Record.Met {
		if addr == anyPeer || m.lists(addr) {
			pause = max(pause, maxTTL)
		}
	}
	return pause
}

func (m Moment) noteToken(r Report) {
	if r.Remains != nil && m.IsForeign(r) {
		m.Record.Token = max(m.Record.Token, r.Remains.Token)
	}
}
