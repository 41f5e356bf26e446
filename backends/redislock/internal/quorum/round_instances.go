package quorum

import (
	"fmt"
	"sync"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
)

// instances records which servers have responded in one round. The setup has compared the
// nodes, but an address can lead to another server later, for example after a change in DNS.
// One server would then count twice, and make a majority alone.
type instances struct{ nodes sync.Map } // by run ID

// claim fails if the server with a run ID has already responded for another node. The
// request has had its effect, so the error leaves the outcome unknown.
func (in *instances) claim(n *node, runID string) error {
	if runID == "" {
		return nil // INFO is denied
	}
	if first, _ := in.nodes.LoadOrStore(runID, n.index); first != n.index {
		return &server.Error{Problem: server.ProblemSameServer, Detail: fmt.Sprintf("clients %d and %d lead to the server with run id %s", first, n.index, runID)}
	}
	return nil
}
