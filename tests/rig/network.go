// Package rig holds the fixtures that the tests of several stores share.
package rig

import (
	"context"
	"net"
	"sync"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

// Network is one client's view of the network: a proxy in front of each address
// that the client dials.
type Network struct {
	tb testing.TB

	mu      sync.Mutex
	proxies map[string]*servers.Proxy // by server address
	fault   func(*servers.Proxy)      // applied to each new proxy
	closed  bool
}

// NewNetwork returns a network that is closed when the test ends. Create it
// before the client, so that the client is closed first.
func NewNetwork(tb testing.TB) *Network {
	n := &Network{tb: tb, proxies: make(map[string]*servers.Proxy)}
	tb.Cleanup(n.close)
	return n
}

func (n *Network) close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.closed = true
	for _, p := range n.proxies {
		p.Close()
	}
}

// withoutCleanup leaves closing a proxy to its Network.
type withoutCleanup struct{ testing.TB }

func (withoutCleanup) Cleanup(func()) {}

// Proxy returns the proxy in front of addr, and starts it if necessary.
func (n *Network) Proxy(addr string) (*servers.Proxy, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if p := n.proxies[addr]; p != nil {
		return p, nil
	}
	if n.closed {
		return nil, net.ErrClosed
	}
	p := servers.StartProxy(withoutCleanup{n.tb}, addr)
	n.proxies[addr] = p
	if n.fault != nil {
		n.fault(p)
	}
	return p, nil
}

// Dial connects to addr through its proxy.
func (n *Network) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	p, err := n.Proxy(addr)
	if err != nil {
		return nil, err
	}
	var d net.Dialer
	return d.DialContext(ctx, network, p.Addr())
}

// Apply applies a fault to all proxies, including those started before the next
// call.
func (n *Network) Apply(fault func(*servers.Proxy)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.fault = fault
	for _, p := range n.proxies {
		fault(p)
	}
}
