package engine

import (
	"slices"
	"strings"

	"github.com/hashicorp/raft"
)

// Endpoint identifies a node. All of it goes into the node's Raft address, so
// the membership records names and each dial knows the ID to expect.
type Endpoint struct {
	ID   string `json:"id"`
	Name string `json:"name"`
	Addr string `json:"addr"`
}

// Network makes an Endpoint a [net.Addr].
func (e Endpoint) Network() string { return "dlm-peer" }

func (e Endpoint) String() string { return e.ID + " " + e.Name + " " + e.Addr }

// RaftID returns the node's ID in the library's membership.
func (e Endpoint) RaftID() raft.ServerID { return raft.ServerID(e.ID) }

// RaftAddr returns the node's address in the library's membership.
func (e Endpoint) RaftAddr() raft.ServerAddress { return raft.ServerAddress(e.String()) }

// ParseEndpoint is the inverse of [Endpoint.RaftAddr].
func ParseEndpoint(addr raft.ServerAddress) Endpoint {
	id, rest, _ := strings.Cut(string(addr), " ")
	name, hostPort, _ := strings.Cut(rest, " ")
	return Endpoint{ID: id, Name: name, Addr: hostPort}
}

// voters returns the voters of the latest membership in this node's log.
func (r *Raft) voters() []Endpoint {
	var voters []Endpoint
	for _, s := range r.GetConfiguration().Configuration().Servers {
		if s.Suffrage == raft.Voter {
			voters = append(voters, ParseEndpoint(s.Address))
		}
	}
	return voters
}

// isMember reports whether the latest membership has a node with this ID, name and address.
func (r *Raft) isMember(node Endpoint) bool {
	servers := r.GetConfiguration().Configuration().Servers
	return slices.ContainsFunc(servers, func(s raft.Server) bool { return s.Address == node.RaftAddr() })
}

func majorityOf(voters int) int { return voters/2 + 1 }
