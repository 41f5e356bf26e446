package raftlock

import (
	"io"

	"github.com/hashicorp/raft"
)

// filterInbound passes Raft requests to the library until the node halts. It adds
// the rules for delayed and repeated requests that the library lacks.
func (n *Node) filterInbound() {
	for {
		select {
		case <-n.ctx.Done():
			return
		case rpc := <-n.transport.NetworkTransport.Consumer():
			switch req := rpc.Command.(type) {
			case *raft.AppendEntriesRequest:
				skipCommitted(req, n.raft.AppliedIndex())
			case *raft.RequestPreVoteRequest:
				n.vouchFor(&req.RPCHeader, req.LastLogTerm, req.LastLogIndex)
			case *raft.RequestVoteRequest:
				n.vouchFor(&req.RPCHeader, req.LastLogTerm, req.LastLogIndex)
			case *raft.InstallSnapshotRequest:
				if n.hasEntriesOf(req) {
					go acknowledgeSnapshot(rpc, req, n.raft.CurrentTerm()) // ends with its connection
					continue
				}
				rpc = n.watchSnapshot(rpc, req.Term)
			}
			n.passToLibrary(rpc)
		}
	}
}

func (n *Node) passToLibrary(rpc raft.RPC) {
	select {
	case n.transport.filtered <- rpc:
	case <-n.ctx.Done():
	}
}

// vouchFor lets a candidate pass the library's check that it is a voter in this
// node's membership, which may be stale. Raft has no such check, and with it a
// majority can fail to elect anybody. The library uses the header's ID only for
// that check, and records a vote under the header's address.
//
// A candidate whose log is behind stays subject to the check. A removed node that
// still campaigns lacks the entry that removed it, so it cannot raise the term.
func (n *Node) vouchFor(candidate *raft.RPCHeader, lastTerm, lastIndex uint64) {
	if m, _ := n.member(string(candidate.ID)); m.voter {
		return
	}
	var last raft.Log
	if n.store.Log.GetLog(n.raft.LastIndex(), &last) != nil { // a snapshot has replaced it
		if snapshots, _ := n.store.Snapshots.List(); len(snapshots) > 0 {
			last = raft.Log{Term: snapshots[0].Term, Index: snapshots[0].Index}
		}
	}
	behind := lastTerm < last.Term || lastTerm == last.Term && lastIndex < last.Index
	if voters := n.votersExcept(""); !behind && len(voters) > 0 {
		candidate.ID = []byte(voters[0].ID)
	}
}

// skipCommitted removes the part of a request that this node knows to be
// committed, and so equal to the leader's log. The library would look it up, and
// reject the request forever if a snapshot has replaced it.
func skipCommitted(req *raft.AppendEntriesRequest, committed uint64) {
	count := uint64(len(req.Entries))
	// Entries beyond the request have not been compared with the leader's.
	req.LeaderCommitIndex = min(req.LeaderCommitIndex, req.PrevLogEntry+count)
	if req.PrevLogEntry <= committed {
		req.Entries = req.Entries[min(committed-req.PrevLogEntry, count):]
		req.PrevLogEntry, req.PrevLogTerm = 0, 0 // nothing to compare
	}
}

// hasEntriesOf reports whether a snapshot brings nothing new. The library would
// install it anyway, and delete the later entries that this node has acknowledged.
func (n *Node) hasEntriesOf(req *raft.InstallSnapshotRequest) bool {
	// The library takes this request, and ignores it for its term, once it has
	// finished the previous one.
	n.passToLibrary(raft.RPC{
		Command: &raft.AppendEntriesRequest{RPCHeader: req.RPCHeader}, RespChan: make(chan raft.RPCResponse, 1),
	})
	var last raft.Log
	inLog := n.store.Log.GetLog(req.LastLogIndex, &last) == nil && last.Term == req.LastLogTerm
	return inLog || req.LastLogIndex <= n.raft.AppliedIndex()
}

func acknowledgeSnapshot(rpc raft.RPC, req *raft.InstallSnapshotRequest, term uint64) {
	_, err := io.Copy(io.Discard, rpc.Reader)
	rpc.Respond(&raft.InstallSnapshotResponse{Term: term, Success: req.Term >= term}, err)
}
