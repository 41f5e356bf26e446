package engine

import (
	"io"
	"net"
	"time"

	"github.com/hashicorp/raft"
)

// pooledConns is the number of idle Raft connections kept for each peer.
const pooledConns = 2

// Accept hands the library a connection that another node opened with [Peers.Dial].
func (r *Raft) Accept(c net.Conn) {
	select {
	case r.stream.incoming <- c:
	case <-r.stream.closed:
		c.Close()
	}
}

// streamLayer is the library's listener and dialer. The node's port has other
// uses too, so the library cannot own it.
type streamLayer struct {
	raft     *Raft
	incoming chan net.Conn // unbuffered, so that no connection is left in it at the end
	closed   chan struct{} // closed when the library shuts down
}

func newStreamLayer(r *Raft) *streamLayer {
	return &streamLayer{raft: r, incoming: make(chan net.Conn), closed: make(chan struct{})}
}

func (s *streamLayer) Accept() (net.Conn, error) {
	select {
	case c := <-s.incoming:
		return c, nil
	case <-s.closed:
		return nil, net.ErrClosed
	}
}

func (s *streamLayer) Close() error {
	close(s.closed)
	return nil
}

func (s *streamLayer) Addr() net.Addr { return s.raft.cfg.Self }

func (s *streamLayer) Dial(addr raft.ServerAddress, _ time.Duration) (net.Conn, error) {
	to := ParseEndpoint(addr)
	conn, err := s.raft.cfg.Peers.Dial(s.raft.ctx, to)
	if err != nil {
		return nil, err
	}
	return &patientConn{Conn: conn, raft: s.raft, peer: to}, nil
}

// transport wraps the library's transport. Every request that the library sends or
// receives passes through it, and so through the workarounds.
type transport struct {
	*raft.NetworkTransport
	raft *Raft
	// filtered carries requests to the library's main loop. It is unbuffered, so a
	// send completes only when that loop has finished the previous request.
	filtered chan raft.RPC
}

func newTransport(r *Raft) transport {
	network := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:                  r.stream,
		Logger:                  r.cfg.LibraryLogger,
		Timeout:                 r.cfg.Timing.StallTimeout(),
		MaxPool:                 pooledConns,
		MaxRPCsInFlight:         1, // a leader commits one entry at a time, so pipelining gains nothing
		MsgpackUseNewTimeFormat: true,
	})
	network.SetHeartbeatHandler(r.handleHeartbeat)
	return transport{NetworkTransport: network, raft: r, filtered: make(chan raft.RPC)}
}

func (t transport) Consumer() <-chan raft.RPC { return t.filtered }

// SetHeartbeatHandler declines the library's fast path for heartbeats. It changes
// the term concurrently with the main loop, which may be appending as the leader.
func (transport) SetHeartbeatHandler(func(raft.RPC)) {}

func (t transport) AppendEntries(
	id raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if t.raft.stalled.Load() {
		return errStalled
	}
	if err := t.raft.checkSuspension(addr, req); err != nil {
		return err
	}
	err := t.appendInPieces(id, addr, req, resp)
	if err != nil && !isHeartbeat(req) {
		t.raft.awaitFollower(ParseEndpoint(addr), req.Term)
	}
	return err
}

func isHeartbeat(req *raft.AppendEntriesRequest) bool {
	return req.PrevLogEntry == 0 && len(req.Entries) == 0
}

func (t transport) InstallSnapshot(
	id raft.ServerID, addr raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader,
) error {
	err := t.NetworkTransport.InstallSnapshot(id, addr, req, resp, data)
	if err != nil {
		t.raft.awaitFollower(ParseEndpoint(addr), req.Term)
	}
	return err
}

// awaitFollower holds back a replication failure until the follower is reachable.
// The library doubles its pause with each failure, up to 10s. A follower that has
// returned would not count toward the majority for that long.
func (r *Raft) awaitFollower(follower Endpoint, term uint64) {
	<-r.started
	for r.State() == raft.Leader && r.CurrentTerm() == term && r.isMember(follower) {
		if _, err := r.cfg.Peers.Probe(r.ctx, follower); err == nil {
			return
		}
		if !sleep(r.ctx, r.cfg.Timing.PollInterval()) {
			return
		}
	}
}

func (t transport) RequestPreVote(
	id raft.ServerID, addr raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	send := func() error { return t.NetworkTransport.RequestPreVote(id, addr, req, resp) }
	return t.raft.requestPreVote(req, resp, send)
}

func (t transport) RequestVote(
	id raft.ServerID, addr raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	send := func() error { return t.NetworkTransport.RequestVote(id, addr, req, resp) }
	return t.raft.requestVote(ParseEndpoint(addr), req.Term, send)
}
