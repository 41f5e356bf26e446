package servers

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net"
	"sync"
)

// helloOffset is where the JSON of a peer connection starts, after the preface
// and the length.
const helloOffset = 12

// peerMesh has a proxy for each ordered pair of dlm nodes. A node advertises
// only one address, so a router there reads the caller's ID from the handshake.
type peerMesh struct {
	proxies [][]*Proxy // by target, then caller

	mu    sync.Mutex
	index map[string]int // by node ID
}

// startPeerMesh returns a mesh for these peer ports, and the addresses to advertise.
func startPeerMesh(tb TB, targets []string) (m *peerMesh, advertised []string) {
	m = &peerMesh{proxies: make([][]*Proxy, len(targets)), index: make(map[string]int)}
	for to, target := range targets {
		for range targets {
			m.proxies[to] = append(m.proxies[to], StartProxy(tb, target))
		}
		router, err := listen(address(0))
		if err != nil {
			tb.Fatalf("servers: %v", err)
		}
		tb.Cleanup(func() { router.Close() })
		advertised = append(advertised, router.Addr().String())
		go func() {
			for conn, err := router.Accept(); err == nil; conn, err = router.Accept() {
				go m.route(conn, to)
			}
		}()
	}
	return m, advertised
}

func (m *peerMesh) route(in net.Conn, to int) {
	defer in.Close()
	var consumed bytes.Buffer
	var hello struct{ From, To string }
	if _, err := io.CopyN(&consumed, in, helloOffset); err != nil || json.NewDecoder(io.TeeReader(in, &consumed)).Decode(&hello) != nil {
		return
	}
	out, err := new(net.Dialer).DialContext(context.Background(), "tcp", m.pick(hello.From, hello.To, to).Addr())
	if err != nil {
		return
	}
	go func() {
		defer out.Close()
		_, _ = io.Copy(out, io.MultiReader(&consumed, in))
	}()
	_, _ = io.Copy(in, out)
}

// pick learns the target's ID, and returns the proxy for the pair. A caller that
// nobody has addressed yet is the cluster's first candidate; see apply.
func (m *peerMesh) pick(fromID, toID string, to int) *Proxy {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.index[toID] = to
	from, known := m.index[fromID]
	if !known {
		from = to
	}
	return m.proxies[to][from]
}

// apply changes all proxies to and from a node. Connections of callers that
// were unknown are reset, so that they come back through the right proxy.
func (m *peerMesh) apply(node int, fault func(*Proxy)) {
	for other := range m.proxies {
		fault(m.proxies[node][other])
		fault(m.proxies[other][node])
		m.proxies[other][other].Reset()
	}
}
