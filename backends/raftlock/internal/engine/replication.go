package engine

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// maxAppendEntries is the most entries that the library allows in one request.
	// Large requests help a follower with a slow disk, which syncs once for each.
	maxAppendEntries = 1024
	// maxAppendBytes bounds one piece of a request. On a slow network, a broken
	// connection then wastes the transfer of only that piece.
	maxAppendBytes = 1 << 20
)

// appendInPieces sends a request in pieces of maxAppendBytes, or of one entry. If
// only some succeed, it cuts the request to those, and the library sends the rest again.
func (t transport) appendInPieces(
	id raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	piece := *req
	piece.Entries = firstPiece(req.Entries)
	err := t.NetworkTransport.AppendEntries(id, addr, &piece, resp)
	if err != nil || !resp.Success {
		return err
	}
	sent := len(piece.Entries)
	for sent < len(req.Entries) && !t.raft.stalled.Load() {
		last := req.Entries[sent-1]
		piece.PrevLogEntry, piece.PrevLogTerm = last.Index, last.Term
		piece.Entries = firstPiece(req.Entries[sent:])
		var next raft.AppendEntriesResponse
		err := t.NetworkTransport.AppendEntries(id, addr, &piece, &next)
		if err != nil || !next.Success {
			break
		}
		sent += len(piece.Entries)
	}
	if sent < len(req.Entries) {
		req.Entries = req.Entries[:sent]
	}
	return nil
}

// firstPiece returns the leading entries that fit into maxAppendBytes, and at least one.
func firstPiece(entries []*raft.Log) []*raft.Log {
	size := 0
	for i, e := range entries {
		size += len(e.Data)
		if size > maxAppendBytes && i > 0 {
			return entries[:i]
		}
	}
	return entries
}

var (
	errSenderSilent = errors.New("the leader that sends the snapshot has fallen silent")
	errStopped      = errors.New("raftlock: the node has stopped")
)

// watchSnapshot returns a request that fails when its sender falls silent. The
// library reads a snapshot in its main loop without a deadline, and cannot vote meanwhile.
func (r *Raft) watchSnapshot(rpc raft.RPC, term uint64) raft.RPC {
	reader, writer := io.Pipe()
	responded := make(chan raft.RPCResponse, 1)
	progress := make(chan struct{}, 1)
	copying, finish := context.WithCancel(r.ctx)

	// The library reads from a pipe, which unlike the connection can be interrupted.
	go func() {
		defer finish()
		_, err := io.Copy(progressWriter{writer, progress}, rpc.Reader)
		writer.CloseWithError(err)
		// The transport reads the next request once it has sent the response, so
		// nothing of this snapshot may be left on the connection by then.
		_, _ = io.Copy(io.Discard, rpc.Reader)
		select {
		case resp := <-responded:
			rpc.RespChan <- resp
		case <-r.ctx.Done():
			rpc.Respond(nil, errStopped)
		}
	}()

	// A transfer without progress is given up, unless its sender's heartbeats still arrive.
	go func() {
		defer writer.CloseWithError(errSenderSilent) // has no effect once the copy has closed the pipe
		for {
			select {
			case <-progress:
			case <-copying.Done():
				return
			case <-time.After(r.cfg.Timing.StallTimeout()):
				if heard, ok := r.recentLeader(); !ok || heard.term != term {
					return
				}
			}
		}
	}()
	return raft.RPC{Command: rpc.Command, Reader: reader, RespChan: responded}
}

// progressWriter signals each write.
type progressWriter struct {
	io.Writer
	progress chan<- struct{}
}

func (w progressWriter) Write(p []byte) (int, error) {
	signal(w.progress)
	return w.Writer.Write(p)
}
