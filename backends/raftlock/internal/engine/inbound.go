package engine

import (
	"io"
	"slices"

	"github.com/hashicorp/raft"
)

// filterInbound passes Raft requests to the library until the node halts. It adds
// the rules for delayed and repeated requests that the library lacks.
func (r *Raft) filterInbound() {
	for {
		select {
		case <-r.ctx.Done():
			return
		case rpc := <-r.transport.NetworkTransport.Consumer():
			switch req := rpc.Command.(type) {
			case *raft.AppendEntriesRequest:
				skipCommitted(req, r.AppliedIndex())
			case *raft.RequestPreVoteRequest:
				r.vouchFor(&req.RPCHeader, req.LastLogTerm, req.LastLogIndex)
			case *raft.RequestVoteRequest:
				r.vouchFor(&req.RPCHeader, req.LastLogTerm, req.LastLogIndex)
			case *raft.InstallSnapshotRequest:
				if r.hasEntriesOf(req) {
					go acknowledgeSnapshot(rpc, req, r.CurrentTerm()) // ends with its connection
					continue
				}
				rpc = r.watchSnapshot(rpc, req.Term)
			}
			r.passToLibrary(rpc)
		}
	}
}

func (r *Raft) passToLibrary(rpc raft.RPC) {
	select {
	case r.transport.filtered <- rpc:
	case <-r.ctx.Done():
	}
}

// vouchFor lets a candidate pass the library's check that it is a voter in this
// node's membership, which may be stale. Raft has no such check, and with it a
// majority can fail to elect anybody. The library uses the header's ID only for
// that check, and records a vote under the header's address.
//
// A candidate whose log is behind stays subject to the check. A removed node that
// still campaigns lacks the entry that removed it, so it cannot raise the term.
func (r *Raft) vouchFor(candidate *raft.RPCHeader, lastTerm, lastIndex uint64) {
	voters := r.voters()
	if slices.ContainsFunc(voters, func(v Endpoint) bool { return v.ID == string(candidate.ID) }) {
		return
	}
	last := r.lastEntry()
	behind := lastTerm < last.Term || lastTerm == last.Term && lastIndex < last.Index
	if !behind && len(voters) > 0 {
		candidate.ID = []byte(voters[0].ID)
	}
}

// lastEntry returns the term and index of the last entry, even if a snapshot has replaced it.
func (r *Raft) lastEntry() raft.Log {
	var last raft.Log
	if err := r.cfg.Log.GetLog(r.LastIndex(), &last); err == nil {
		return last
	}
	snapshots, _ := r.cfg.Snapshots.List()
	if len(snapshots) == 0 {
		return last
	}
	return raft.Log{Term: snapshots[0].Term, Index: snapshots[0].Index}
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
		req.PrevLogEntry, req.PrevLogTerm = 0, 0 // tells the library to compare nothing
	}
}

// hasEntriesOf reports whether a snapshot brings nothing new. The library would
// install it anyway, and delete the later entries that this node has acknowledged.
func (r *Raft) hasEntriesOf(req *raft.InstallSnapshotRequest) bool {
	// The library may still be storing entries. It takes the empty request below only
	// when it has finished, and then ignores it, because its term is 0.
	r.passToLibrary(raft.RPC{
		Command: &raft.AppendEntriesRequest{RPCHeader: req.RPCHeader}, RespChan: make(chan raft.RPCResponse, 1),
	})
	var last raft.Log
	inLog := r.cfg.Log.GetLog(req.LastLogIndex, &last) == nil && last.Term == req.LastLogTerm
	return inLog || req.LastLogIndex <= r.AppliedIndex()
}

// acknowledgeSnapshot discards a snapshot, and responds as if it had been installed.
func acknowledgeSnapshot(rpc raft.RPC, req *raft.InstallSnapshotRequest, term uint64) {
	_, err := io.Copy(io.Discard, rpc.Reader)
	rpc.Respond(&raft.InstallSnapshotResponse{Term: term, Success: req.Term >= term}, err)
}
