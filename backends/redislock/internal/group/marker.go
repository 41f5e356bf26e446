package group

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Marker is the stored state of a group. Copies share their slices and maps, so those are
// replaced and never modified.
type Marker struct {
	// Members are the addresses of the servers that count towards a quorum.
	Members []string
	// Joining servers become members once all servers have acknowledged this list. From
	// then on every member's copy names them, so none gives their places to other servers.
	Joining []string
	// Forget is set by an operator. It names servers that are gone for good.
	Forget []string
	// Nodes maps the listed addresses to their cluster node IDs.
	Nodes map[string]string

	// Primary is the address of the server whose replication ID is PrimaryReplID.
	Primary, PrimaryReplID string
	// Term is the last one in which a quorum acknowledged the marker.
	Term Term
	// Followers are the addresses of the replicas in that term.
	Followers []string
	// Since is the time from which a quorum had followed the primary of that term without
	// a break. It is zero if unknown.
	Since time.Time
	// Shrunk is set from the removal of a member until a pause has ended. The member may
	// have been part of another quorum until then, however old the connections here are.
	Shrunk bool

	// older holds the fields of releases that count replicas without identifying them.
	// They share Since, and begin a new pause if these fields are out of date.
	older struct {
		term     Term
		replicas int
	}
}

// Fields names the fields of the marker's hash, in the order of [Marker.Values].
var Fields = []string{
	"members", "joining", "forget", "nodes", "primary", "term", "followers", "since", "shrunk", "replid", "syncs", "partial", "replicas",
}

// Values returns the stored form.
func (m Marker) Values() []string {
	var nodes []string
	for _, addr := range slices.Sorted(maps.Keys(m.Nodes)) {
		nodes = append(nodes, addr+"="+m.Nodes[addr])
	}
	var since, shrunk string
	if !m.Since.IsZero() {
		since = strconv.FormatInt(m.Since.UnixMicro(), 10)
	}
	if m.Shrunk {
		shrunk = "1"
	}
	return []string{
		strings.Join(m.Members, " "), strings.Join(m.Joining, " "), strings.Join(m.Forget, " "), strings.Join(nodes, " "),
		m.PrimaryReplID + " " + m.Primary, m.Term.String(), strings.Join(m.Followers, " "), since, shrunk,
		m.older.term.ReplID, strconv.Itoa(m.older.term.Full), strconv.Itoa(m.older.term.Partial), strconv.Itoa(m.older.replicas),
	}
}

// ParseMarker reads one value for each of [Fields]. A missing or damaged field is zero.
func ParseMarker(values []string) Marker {
	field := func(name string) string { return values[slices.Index(Fields, name)] }
	number := func(name string) int {
		n, _ := strconv.Atoi(field(name))
		return n
	}
	m := Marker{
		Members: strings.Fields(field("members")), Joining: strings.Fields(field("joining")), Forget: strings.Fields(field("forget")),
		Followers: strings.Fields(field("followers")), Nodes: map[string]string{}, Shrunk: field("shrunk") != "",
	}
	for pair := range strings.FieldsSeq(field("nodes")) {
		addr, id, _ := strings.Cut(pair, "=")
		m.Nodes[addr] = id
	}
	m.PrimaryReplID, m.Primary, _ = strings.Cut(field("primary"), " ")
	if micros, err := strconv.ParseInt(field("since"), 10, 64); err == nil {
		m.Since = time.UnixMicro(micros)
	}
	m.older.term = Term{ReplID: field("replid"), Full: number("syncs"), Partial: number("partial")}
	m.older.replicas = number("replicas")
	if field("term") == "" {
		m.Term = m.older.term // an upgrade causes no pause
	} else if _, err := fmt.Sscanf(field("term"), termFormat, &m.Term.ReplID, &m.Term.Full, &m.Term.Partial, &m.Term.Syncing); err != nil {
		m.Term = Term{}
	}
	return m
}

// Equal reports whether two markers have the same stored form.
func (m Marker) Equal(other Marker) bool {
	return m.Term == other.Term && m.Since.Equal(other.Since) && m.Shrunk == other.Shrunk && m.older == other.older &&
		m.Primary == other.Primary && m.PrimaryReplID == other.PrimaryReplID && maps.Equal(m.Nodes, other.Nodes) &&
		slices.Equal(m.Members, other.Members) && slices.Equal(m.Joining, other.Joining) &&
		slices.Equal(m.Forget, other.Forget) && slices.Equal(m.Followers, other.Followers)
}

// listed returns the members and the joining servers.
func (m Marker) listed() []string { return slices.Concat(m.Members, m.Joining) }

// self returns the address of a primary, or "" if it has not been identified.
func (m Marker) self(p Primary) string {
	if m.PrimaryReplID != p.Term.ReplID {
		return ""
	}
	return m.Primary
}

// present returns the addresses of a primary and of its live replicas, each once.
func (m Marker) present(p Primary) []string {
	return distinct(without(append(p.live(), m.self(p)), ""))
}

// followNodes gives the listed cluster nodes their current addresses, and records their IDs.
func (m Marker) followNodes(current map[string]string) Marker {
	if len(current) == 0 {
		return m
	}
	addrOf := map[string]string{}
	for addr, id := range current {
		addrOf[id] = addr
	}
	recorded := slices.Collect(maps.Values(m.Nodes))
	nodes := map[string]string{}
	follow := func(addrs []string) (moved []string) {
		for _, addr := range addrs {
			id, occupant := m.Nodes[addr], current[addr]
			switch {
			case addrOf[id] != "":
				addr = addrOf[id]
			case id != "" && slices.Contains(recorded, occupant):
				addr = id // another listed node has its address, so it has none until it returns
			case occupant != "":
				id = occupant
			}
			if id != "" {
				nodes[addr] = id
			}
			moved = append(moved, addr)
		}
		return moved
	}
	m.Members, m.Joining = follow(m.Members), follow(m.Joining)
	m.Nodes = nodes
	return m
}

// without returns a copy of addrs that lacks the others.
func without(addrs []string, others ...string) []string {
	return slices.DeleteFunc(slices.Clone(addrs), func(addr string) bool { return slices.Contains(others, addr) })
}

// among returns the addresses that are also among the others, each once.
func among(addrs, others []string) []string {
	return distinct(slices.DeleteFunc(slices.Clone(addrs), func(addr string) bool { return !slices.Contains(others, addr) }))
}

// distinct sorts addrs and removes repetitions.
func distinct(addrs []string) []string {
	slices.Sort(addrs)
	return slices.Compact(addrs)
}
