package raftlock

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/peer"
)

// pooledConns is the number of idle Raft connections kept for each peer.
const pooledConns = 2

// endpoint identifies a node. All of it goes into the node's Raft address, so
// the membership records names and each dial knows the ID to expect.
type endpoint struct {
	ID   string `json:"id"`
	Name string `json:"name"`
	Addr string `json:"addr"`
}

func (e endpoint) Network() string { return "dlm-peer" }

func (e endpoint) String() string { return e.ID + " " + e.Name + " " + e.Addr }

func (e endpoint) raftID() raft.ServerID { return raft.ServerID(e.ID) }

func (e endpoint) raftAddr() raft.ServerAddress { return raft.ServerAddress(e.String()) }

func parseEndpoint(addr raft.ServerAddress) endpoint {
	id, rest, _ := strings.Cut(string(addr), " ")
	name, hostPort, _ := strings.Cut(rest, " ")
	return endpoint{ID: id, Name: name, Addr: hostPort}
}

var errCopy = errors.New("the node runs on a copy of a data directory")

// dial connects to the node with an ID, wherever it is. Without an ID it connects
// to the node at the address, of whichever cluster.
func (n *Node) dial(ctx context.Context, to endpoint, service peer.Service) (net.Conn, error) {
	if n.isCopy.Load() {
		return nil, errCopy
	}
	hello := peer.Hello{Service: service, Addr: n.self.Addr, To: to.ID}
	if to.ID != "" {
		hello.Cluster, hello.MaxTTL = n.currentCluster(), n.cfg.MaxTTL
	}
	conn, err := n.port.Dial(ctx, n.book.locate(to).Addr, hello)
	if err != nil && to.ID != "" {
		n.book.refreshAfter(n.cfg.HeartbeatTimeout)
	}
	return conn, n.explainHandshake(n.book.locate(to), err)
}

// route picks the handler of an incoming connection.
func (n *Node) route(h peer.Hello) (peer.Handler, error) {
	if n.isCopy.Load() && h.To != "" {
		return nil, errCopy
	}
	if err := n.checkCluster(h); err != nil {
		return nil, err
	}
	n.learnAddress(h)
	switch h.Service {
	case peer.Raft:
		return n.stream.deliver, nil
	case peer.Link:
		return func(c net.Conn) { n.serveLink(c, h.From) }, nil
	case peer.Reads:
		return func(c net.Conn) { n.serveReads(c, h.From) }, nil
	case peer.Control:
		return n.serveControl, nil
	}
	return nil, fmt.Errorf("unknown service %q", h.Service)
}

// streamLayer gives the Raft library its share of the peer port.
type streamLayer struct {
	node     *Node
	incoming chan net.Conn
	closed   chan struct{}
}

func newStreamLayer(n *Node) *streamLayer {
	return &streamLayer{node: n, incoming: make(chan net.Conn), closed: make(chan struct{})}
}

func (s *streamLayer) deliver(c net.Conn) {
	select {
	case s.incoming <- c:
	case <-s.closed:
		c.Close()
	}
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

func (s *streamLayer) Addr() net.Addr { return s.node.self }

func (s *streamLayer) Dial(addr raft.ServerAddress, _ time.Duration) (net.Conn, error) {
	to := parseEndpoint(addr)
	conn, err := s.node.dial(s.node.ctx, to, peer.Raft)
	if err != nil {
		return nil, err
	}
	return &patientConn{Conn: conn, node: s.node, peer: to}, nil
}

// transport adapts the library's transport for quick recovery from failures.
type transport struct {
	*raft.NetworkTransport
	node     *Node
	filtered chan raft.RPC // fed by filterInbound
}

func newTransport(n *Node) transport {
	network := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: n.stream, Logger: n.libLog, Timeout: n.cfg.stallTimeout(), MaxPool: pooledConns,
		MaxRPCsInFlight:         1, // the proposer has one entry in flight
		MsgpackUseNewTimeFormat: true,
	})
	network.SetHeartbeatHandler(n.handleHeartbeat)
	return transport{NetworkTransport: network, node: n, filtered: make(chan raft.RPC)}
}

func (t transport) Consumer() <-chan raft.RPC { return t.filtered }

// SetHeartbeatHandler declines the library's fast path for heartbeats. It changes
// the term concurrently with the main loop, which may be appending as the leader.
func (transport) SetHeartbeatHandler(func(raft.RPC)) {}

func (t transport) AppendEntries(
	id raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if t.node.stalled.Load() {
		return errStalled
	}
	if err := t.node.checkReplication(addr, req); err != nil {
		return err
	}
	err := t.appendInPieces(id, addr, req, resp)
	if err != nil && !isHeartbeat(req) {
		t.awaitFollower(parseEndpoint(addr), req.Term)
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
		t.awaitFollower(parseEndpoint(addr), req.Term)
	}
	return err
}

// awaitFollower holds back a replication failure until the follower is reachable.
// The library doubles its pause with each failure, up to 10s. A follower that has
// returned would not count toward the majority for that long.
func (t transport) awaitFollower(follower endpoint, term uint64) {
	n := t.node
	<-n.started
	for n.raft.State() == raft.Leader && n.raft.CurrentTerm() == term {
		if m, _ := n.member(follower.ID); m.endpoint != follower {
			return
		}
		if _, err := n.probe(n.ctx, follower); err == nil || !sleep(n.ctx, n.cfg.pollInterval()) {
			return
		}
	}
}

func (t transport) RequestPreVote(
	id raft.ServerID, addr raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	return t.node.requestPreVote(req, resp, func() error { return t.NetworkTransport.RequestPreVote(id, addr, req, resp) })
}

func (t transport) RequestVote(
	id raft.ServerID, addr raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	return t.node.requestVote(parseEndpoint(addr), req.Term, func() error { return t.NetworkTransport.RequestVote(id, addr, req, resp) })
}

// skipStaleConns repeats a request until it has had a new connection. Each pooled
// connection to a peer that has restarted would cost one round of the election.
func skipStaleConns(request func() error) (err error) {
	for range pooledConns + 1 {
		if err = request(); err == nil || errors.Is(err, context.DeadlineExceeded) {
			break
		}
	}
	return err
}
