package raftlock

import (
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
)

// toleratedSkew is how far the token counter may be ahead of the clock without a
// warning. Another member's clock may have set the counter.
const toleratedSkew = time.Minute

// startingSteps returns what a new leader commits before its first grant, if it has
// not been served by any leader since its own start.
//
// All data directories may have been put back from a snapshot, which nothing in
// them reveals. The counter has then forgotten tokens that were issued. It starts at
// the Unix time in microseconds and rises more slowly than that, so raising it to
// the clock again covers them.
//
// A leader accepts links only after these steps. A node that has had a link therefore
// skips them, and a failover in a running cluster never depends on a wall clock.
func (n *Node) startingSteps() []state.Op {
	if link, _ := n.uplink.load(); link != nil {
		return nil
	}
	counter := n.fsm.lastToken()
	if counter > time.Now().Add(toleratedSkew).UnixMicro() {
		n.cfg.Logger.Warn("the token counter is ahead of the clock; if the data directories were put back from a snapshot, "+
			"tokens can repeat: stop the clients and raise the token floor", "counter", counter)
	}
	// The log entry carries the time, so that a replay gives the same tokens. A restore
	// without a delay does nothing else, and every release applies it in the same way.
	return []state.Op{Backup{}.op(state.Restore)}
}

// startsCluster reports whether an entry is the takeover of a leader with startingSteps.
func startsCluster(e *state.Entry) bool {
	return len(e.Ops) == 2 && e.Ops[0].Kind == state.Initialize && e.Ops[1].Kind == state.Restore
}
