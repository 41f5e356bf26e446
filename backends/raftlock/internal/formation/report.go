package formation

import (
	"slices"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
)

// Report is what a node says about itself when it is probed. Its JSON is part of
// the peer protocol.
type Report struct {
	Self       Endpoint     `json:"self"`
	Leader     Endpoint     `json:"leader"`
	ClusterID  string       `json:"cluster_id"`
	Standalone bool         `json:"standalone"`
	Peers      []string     `json:"peers"`
	Restore    Origin       `json:"restore"`
	Limits     state.Limits `json:"limits"`
	LastIndex  uint64       `json:"last_index"`

	// Older releases omit the rest.
	Instance string        `json:"instance,omitempty"`
	Uptime   time.Duration `json:"uptime,omitempty"`
	Members  []Endpoint    `json:"members,omitempty"`
	Alone    bool          `json:"alone,omitempty"`  // it is the only voter
	Copy     bool          `json:"copy,omitempty"`   // its verdict is Copy
	Halted   bool          `json:"halted,omitempty"` // a conflict keeps it from granting and renewing
	// Pause is how long a cluster that the node helps to create must not grant.
	Pause time.Duration `json:"met_ttl,omitempty"`
	// Remains is set by the caller, only on a leader, and only for nodes of other clusters.
	Remains *Remains `json:"remains,omitempty"`
}

// Remains is what outlives a cluster whose data is discarded.
type Remains struct {
	Token int64         `json:"token"` // the last one issued
	Lease time.Duration `json:"lease"` // until the last one ends
}

// Response is the result of probing an address. The report is zero if Err is not nil.
type Response struct {
	Addr string
	Report
	Err error
}

// Report describes the node to its peers.
func (m Moment) Report() Report {
	r := Report{
		Self:       m.Self,
		Leader:     m.Leader,
		ClusterID:  m.Cluster.ID,
		Standalone: m.Standalone(),
		Peers:      m.Peers,
		Restore:    m.Restore,
		Limits:     m.Limits,
		LastIndex:  m.LastIndex,
		Instance:   m.Instance,
		Uptime:     m.uptime(),
		Alone:      m.alone(),
		Copy:       m.verdict.HasCause(Copy),
		Halted:     m.verdict.Conflict(),
		Pause:      m.inheritedPause(),
	}
	for _, member := range m.Members {
		r.Members = append(r.Members, member.Endpoint)
	}
	return r
}

// isTwin reports whether another process runs with this node's ID.
func (m Moment) isTwin(r Report) bool { return r.Self.ID == m.Self.ID && r.Instance != m.Instance }

// IsForeign reports whether a node keeps locks apart from this node's cluster. That
// includes a copy of a cluster of one, although it has the same cluster ID.
func (m Moment) IsForeign(r Report) bool {
	if m.Cluster.ID == "" || r.ClusterID == "" {
		return false
	}
	return r.ClusterID != m.Cluster.ID || m.isTwin(r) && (r.Alone || m.alone())
}

// listed returns the responses from the addresses in the peer list. A node need not
// be able to reach its own address.
func (m Moment) listed(responses []Response) []Response {
	return filter(responses, func(p Response) bool { return m.lists(p.Addr) && (p.Err == nil || p.Addr != m.Self.Addr) })
}

// responds reports whether the node with this ID, and not just a copy of it, has responded.
func responds(id string, responses []Response) bool {
	return slices.ContainsFunc(responses, func(p Response) bool { return p.Self.ID == id && !p.Copy })
}

// works reports whether a node's cluster has several voters, and has a leader or
// enough running members to elect one.
func works(r Report, responses []Response) bool {
	if r.Alone || r.Standalone {
		return false
	}
	running := filter(r.Members, func(member Endpoint) bool { return responds(member.ID, responses) })
	return r.Leader.ID != "" || isMajority(len(running), len(r.Members))
}

func isMajority(count, of int) bool { return count > of/2 }

// filter returns the elements that keep accepts, in a new slice.
func filter[T any](all []T, keep func(T) bool) []T {
	var kept []T
	for _, element := range all {
		if keep(element) {
			kept = append(kept, element)
		}
	}
	return kept
}
