package raftlock

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// maxAppendEntries is the library's limit. A slow disk syncs once for them all.
	maxAppendEntries = 1024
	// maxAppendBytes bounds what a broken connection wastes on a slow network.
	maxAppendBytes = 1 << 20
)

// appendInPieces sends a request in pieces of maxAppendBytes, or of one entry. If
// only some succeed, it cuts the request to those, and the library sends the rest again.
func (t transport) appendInPieces(
	id raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	piece := *req
	piece.Entries = firstPiece(req.Entries)
	if err := t.NetworkTransport.AppendEntries(id, addr, &piece, resp); err != nil || !resp.Success {
		return err
	}
	sent := len(piece.Entries)
	for sent < len(req.Entries) && !t.node.stalled.Load() {
		last := req.Entries[sent-1]
		piece.PrevLogEntry, piece.PrevLogTerm, piece.Entries = last.Index, last.Term, firstPiece(req.Entries[sent:])
		var next raft.AppendEntriesResponse
		if t.NetworkTransport.AppendEntries(id, addr, &piece, &next) != nil || !next.Success {
			break
		}
		sent += len(piece.Entries)
	}
	if sent < len(req.Entries) {
		req.Entries = req.Entries[:sent]
	}
	return nil
}

func firstPiece(entries []*raft.Log) []*raft.Log {
	size := 0
	for i, e := range entries {
		if size += len(e.Data); size > maxAppendBytes && i > 0 {
			return entries[:i]
		}
	}
	return entries
}

var errSenderSilent = errors.New("the leader that sends the snapshot has fallen silent")

// watchSnapshot returns a request that fails when its sender falls silent. The
// library reads a snapshot in its main loop without a deadline, and cannot vote meanwhile.
func (n *Node) watchSnapshot(rpc raft.RPC, term uint64) raft.RPC {
	reader, writer := io.Pipe()
	responded, progress := make(chan raft.RPCResponse, 1), make(chan struct{}, 1)
	copying, finish := context.WithCancel(n.ctx)
	go func() {
		defer finish()
		_, err := io.Copy(progressWriter{writer, progress}, rpc.Reader)
		writer.CloseWithError(err)
		// The connection reads its next request after the response.
		_, _ = io.Copy(io.Discard, rpc.Reader)
		select {
		case resp := <-responded:
			rpc.RespChan <- resp
		case <-n.ctx.Done():
			rpc.Respond(nil, errStopped)
		}
	}()
	go func() {
		defer writer.CloseWithError(errSenderSilent) // no effect after the copy
		for {
			select {
			case <-progress:
			case <-copying.Done():
				return
			case <-time.After(n.cfg.stallTimeout()):
				if heard, ok := n.recentLeader(); !ok || heard.term != term {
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
	select {
	case w.progress <- struct{}{}:
	default:
	}
	return w.Writer.Write(p)
}
