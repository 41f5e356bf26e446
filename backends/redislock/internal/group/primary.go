package group

import (
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"
)

// maxLag is how many seconds a live replica may be silent. It acknowledges once a second.
const maxLag = 3

// Term is a period in which one server is a primary and gains no replica. Every replica
// that acknowledges a write in a term has followed the primary since the term began.
type Term struct {
	// ReplID changes when a server is promoted or restarts.
	ReplID string
	// Full and Partial count the synchronizations that have begun.
	Full, Partial int
	// Syncing is the number of replicas that have acknowledged nothing yet.
	Syncing int
}

const termFormat = "%s %d %d %d"

// String returns the form that lua/term.lua computes.
func (t Term) String() string { return fmt.Sprintf(termFormat, t.ReplID, t.Full, t.Partial, t.Syncing) }

// arrivalsSince returns an upper bound on the replicas that have attached since an earlier
// term. It reports false if the primary is another one, or its counters were reset.
func (t Term) arrivalsSince(earlier Term) (int, bool) {
	arrivals := (t.Full + t.Partial - t.Syncing) - (earlier.Full + earlier.Partial - earlier.Syncing)
	return arrivals, t.ReplID == earlier.ReplID && t.Full >= earlier.Full && t.Partial >= earlier.Partial && arrivals >= 0
}

// Replica is a connection that has acknowledged a write.
type Replica struct {
	Addr string
	// Silent is set if the replica may have left without closing the connection.
	Silent bool
}

// Primary is what a primary reports about itself.
type Primary struct {
	Term Term
	// FormerReplID is the replication ID of the primary that it has replaced.
	FormerReplID string
	Replicas     []Replica
	// Online also counts the replicas that are about to send their first acknowledgement.
	Online int
	// Now is the time on the server's clock.
	Now time.Time
}

// ParsePrimary reads the fields of INFO replication and INFO stats. It leaves Now unset.
func ParsePrimary(info map[string]string) Primary {
	p := Primary{Term: Term{ReplID: info["master_replid"]}, FormerReplID: info["master_replid2"]}
	p.Term.Full, _ = strconv.Atoi(info["sync_full"]) // a missing count is 0, as in lua/term.lua
	p.Term.Partial, _ = strconv.Atoi(info["sync_partial_ok"])
	for i := 0; info["slave"+strconv.Itoa(i)] != ""; i++ {
		field := map[string]string{}
		for pair := range strings.SplitSeq(info["slave"+strconv.Itoa(i)], ",") {
			name, value, _ := strings.Cut(pair, "=")
			field[name] = value
		}
		online := field["state"] == "online"
		if online && field["port"] != "0" { // a client that only fetches a snapshot has no port
			p.Online++
		}
		if !online || field["offset"] == "0" {
			p.Term.Syncing++
			continue
		}
		lag, _ := strconv.Atoi(field["lag"])
		p.Replicas = append(p.Replicas, Replica{Addr: net.JoinHostPort(field["ip"], field["port"]), Silent: lag > maxLag})
	}
	// A replica that has reconnected leaves its old connection behind until repl-timeout.
	live := p.live()
	listed := len(p.Replicas)
	p.Replicas = slices.DeleteFunc(p.Replicas, func(r Replica) bool { return r.Silent && slices.Contains(live, r.Addr) })
	p.Online -= listed - len(p.Replicas)
	return p
}

// followers returns the addresses of all replicas.
func (p Primary) followers() []string {
	addrs := make([]string, len(p.Replicas))
	for i, r := range p.Replicas {
		addrs[i] = r.Addr
	}
	return addrs
}

// live returns the addresses of the replicas that are not silent.
func (p Primary) live() (addrs []string) {
	for _, r := range p.Replicas {
		if !r.Silent {
			addrs = append(addrs, r.Addr)
		}
	}
	return addrs
}

// Identity is what a primary reports only to commands that scripts cannot run.
type Identity struct {
	// Addr is the address under which the server would be listed as a replica.
	Addr string
	// Ages are lower bounds on the ages of all replication connections, or nil if unknown.
	Ages []time.Duration
	// Nodes maps addresses to node IDs. It is nil outside a cluster, and empty if unknown.
	Nodes map[string]string
}
