package raftlock

import (
	"time"

	"github.com/hashicorp/raft"
)

// heardLeader is the sender of a heartbeat that the library was too busy to take.
type heardLeader struct {
	endpoint
	term uint64
	at   time.Time
}

// handleHeartbeat passes a heartbeat to the library's main loop, and responds for
// it while it waits for the disk or a snapshot. The leader would otherwise step
// down for want of a majority. No grant or read relies on the response.
func (n *Node) handleHeartbeat(rpc raft.RPC) {
	req := rpc.Command.(*raft.AppendEntriesRequest)
	responded, overdue := make(chan raft.RPCResponse, 1), time.After(n.cfg.slowWrite()/2)
	select {
	case n.transport.filtered <- raft.RPC{Command: req, RespChan: responded}:
		select {
		case resp := <-responded:
			rpc.RespChan <- resp
			return
		case <-overdue:
		}
	case <-overdue:
	}
	term := n.raft.CurrentTerm()
	if req.Term >= term {
		n.noteLeader(parseEndpoint(raft.ServerAddress(req.Addr)), req.Term)
	}
	rpc.Respond(&raft.AppendEntriesResponse{Term: term, Success: req.Term >= term}, nil)
}

func (n *Node) noteLeader(leader endpoint, term uint64) {
	if heard, ok := n.recentLeader(); ok && heard.term > term {
		return
	}
	before, _ := n.uplinkTarget()
	n.heard.Store(&heardLeader{leader, term, time.Now()})
	if before != leader {
		n.leaderChange.store(struct{}{})
	}
}

// recentLeader returns a leader that the library may not know yet.
func (n *Node) recentLeader() (*heardLeader, bool) {
	heard := n.heard.Load()
	return heard, heard != nil && time.Since(heard.at) < n.cfg.probeTimeout() && heard.term >= n.raft.CurrentTerm()
}

// uplinkTarget returns where calls go. A node whose disk is slow still forwards them.
func (n *Node) uplinkTarget() (endpoint, bool) {
	if heard, ok := n.recentLeader(); ok && n.ctx.Err() == nil {
		return heard.endpoint, true
	}
	return n.leader()
}
