package engine

import (
	"time"

	"github.com/hashicorp/raft"
)

// heardLeader is the sender of a heartbeat that the library was too busy to take.
type heardLeader struct {
	Endpoint
	term uint64    // the heartbeat's term, which was at least this node's
	at   time.Time // when this node responded
}

// handleHeartbeat passes a heartbeat to the library's main loop, and responds for
// it while it waits for the disk or a snapshot. The leader would otherwise step
// down for want of a majority. No grant or read relies on the response.
func (r *Raft) handleHeartbeat(rpc raft.RPC) {
	req := rpc.Command.(*raft.AppendEntriesRequest)
	responded := make(chan raft.RPCResponse, 1)
	overdue := time.After(r.cfg.Timing.slowWrite() / 2)
	select {
	case r.transport.filtered <- raft.RPC{Command: req, RespChan: responded}:
		select {
		case resp := <-responded:
			rpc.RespChan <- resp
			return
		case <-overdue:
		}
	case <-overdue:
	}

	term := r.CurrentTerm()
	if req.Term >= term {
		r.noteLeader(ParseEndpoint(raft.ServerAddress(req.Addr)), req.Term)
	}
	rpc.Respond(&raft.AppendEntriesResponse{Term: term, Success: req.Term >= term}, nil)
}

// noteLeader records the sender of a heartbeat, unless a later leader is known.
func (r *Raft) noteLeader(leader Endpoint, term uint64) {
	if heard, ok := r.recentLeader(); ok && heard.term > term {
		return
	}
	before, _ := r.ForwardingTarget()
	r.heard.Store(&heardLeader{leader, term, time.Now()})
	if before != leader {
		r.cfg.LeaderChanged()
	}
}

// recentLeader returns a leader that the library may not know yet.
func (r *Raft) recentLeader() (*heardLeader, bool) {
	heard := r.heard.Load()
	if heard == nil {
		return nil, false
	}
	return heard, time.Since(heard.at) < r.cfg.Timing.ProbeTimeout() && heard.term >= r.CurrentTerm()
}

// KnownLeader returns the leader as far as the library knows. A node that has halted
// or given up on a commit knows none, although the library has not noticed.
func (r *Raft) KnownLeader() (Endpoint, bool) {
	if r.stalled.Load() || r.ctx.Err() != nil {
		return Endpoint{}, false
	}
	addr, _ := r.LeaderWithID()
	return ParseEndpoint(addr), addr != ""
}

// ForwardingTarget returns the node to which calls should go. Unlike
// [Raft.KnownLeader], it learns of a new leader while the library waits for the
// disk, so a node whose disk is slow still forwards calls.
func (r *Raft) ForwardingTarget() (Endpoint, bool) {
	if heard, ok := r.recentLeader(); ok && r.ctx.Err() == nil {
		return heard.Endpoint, true
	}
	return r.KnownLeader()
}
