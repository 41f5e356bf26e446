package raftlock

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/go-dlm/dlm/backends/raftlock/internal/engine"
	"github.com/go-dlm/dlm/backends/raftlock/internal/peer"
)

// endpoint identifies a node by its ID, name and peer address.
type endpoint = engine.Endpoint

var errCopy = errors.New("the node runs on a copy of a data directory")

// dial connects to the node with an ID, wherever it is. Without an ID it connects
// to the node at the address, of whichever cluster.
func (n *Node) dial(ctx context.Context, to endpoint, service peer.Service) (net.Conn, error) {
	if n.isCopy() {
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
	if n.isCopy() && h.To != "" {
		return nil, errCopy
	}
	if err := n.checkCluster(h); err != nil {
		return nil, err
	}
	n.learnAddress(h)
	switch h.Service {
	case peer.Raft:
		return n.raft.Accept, nil
	case peer.Link:
		return func(c net.Conn) { n.serveLink(c, h.From) }, nil
	case peer.Reads:
		return func(c net.Conn) { n.serveReads(c, h.From) }, nil
	case peer.Control:
		return n.serveControl, nil
	}
	return nil, fmt.Errorf("unknown service %q", h.Service)
}

// enginePeers lets the engine reach other nodes through the peer port.
type enginePeers struct{ node *Node }

func (p enginePeers) Dial(ctx context.Context, to endpoint) (net.Conn, error) {
	return p.node.dial(ctx, to, peer.Raft)
}

func (p enginePeers) Probe(ctx context.Context, node endpoint) (engine.Health, error) {
	info, err := p.node.probe(ctx, node)
	return info.health(), err
}

func (info nodeInfo) health() engine.Health {
	return engine.Health{LastIndex: info.LastIndex, WriteLatency: info.WriteLatency, Writing: info.Writing}
}
