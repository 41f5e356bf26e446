package simulation_test

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/go-dlm/dlm/internal/certs"
	"github.com/go-dlm/dlm/internal/certs/certstest"
)

const latency = 500 * time.Microsecond

// costs are what a node's CPU spends on its clients.
type costs struct{ handshake, ping, request, kilobyte time.Duration }

// measured returns the costs on one core of a real node, for clients that each stand for
// weight real ones.
func measured(weight time.Duration) *costs {
	unit := weight * time.Microsecond
	return &costs{handshake: 2300 * unit, ping: 40 * unit, request: 250 * unit, kilobyte: 300 * unit}
}

// cpu serves one piece of work at a time, in order of arrival.
type cpu struct {
	mu   sync.Mutex
	free time.Time
}

// book returns when work that arrives now is done.
func (c *cpu) book(d time.Duration) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now := time.Now(); c.free.Before(now) {
		c.free = now
	}
	c.free = c.free.Add(d)
	return c.free
}

type chunk struct {
	at   time.Time
	data []byte
	cost time.Duration
}

// conn never blocks in Write: net/http writes under a mutex, and a goroutine that
// waits for a mutex keeps virtual time from advancing.
type conn struct {
	peer *conn
	addr net.Addr
	cpu  *cpu          // pays for what this end reads, or nil
	lag  *atomic.Int64 // delays what this end writes, or nil
	owed atomic.Int64  // the cost of the next write
	wake chan struct{}

	mu          sync.Mutex
	in          []chunk
	deadline    time.Time
	closed, eof bool
}

func (c *conn) signal() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

func (c *conn) Read(p []byte) (int, error) {
	for {
		c.mu.Lock()
		now, until := time.Now(), c.deadline
		switch {
		case c.closed:
			c.mu.Unlock()
			return 0, net.ErrClosed
		case !until.IsZero() && !now.Before(until):
			c.mu.Unlock()
			return 0, os.ErrDeadlineExceeded
		case len(c.in) == 0 && c.eof:
			c.mu.Unlock()
			return 0, io.EOF
		case len(c.in) > 0 && !now.Before(c.in[0].at):
			var cost time.Duration
			last := 0
			for ; last < len(c.in) && !now.Before(c.in[last].at); last++ {
				cost, c.in[last].cost = cost+c.in[last].cost, 0
			}
			if c.cpu != nil && cost > 0 {
				done := c.cpu.book(cost)
				for i := range last {
					c.in[i].at = done
				}
				c.mu.Unlock()
				continue
			}
			n := copy(p, c.in[0].data)
			if c.in[0].data = c.in[0].data[n:]; len(c.in[0].data) == 0 {
				c.in = c.in[1:]
			}
			c.mu.Unlock()
			return n, nil
		case len(c.in) > 0 && (until.IsZero() || c.in[0].at.Before(until)):
			until = c.in[0].at
		}
		c.mu.Unlock()
		if until.IsZero() {
			<-c.wake
			continue
		}
		t := time.NewTimer(until.Sub(now))
		select {
		case <-c.wake:
		case <-t.C:
		}
		t.Stop()
	}
}

func (c *conn) Write(p []byte) (int, error) {
	c.mu.Lock()
	closed := c.closed
	c.mu.Unlock()
	arrives, cost := time.Now().Add(latency), time.Duration(c.owed.Swap(0))
	if c.lag != nil {
		arrives = arrives.Add(time.Duration(c.lag.Load()))
	}
	if closed {
		return 0, net.ErrClosed
	}
	c.peer.mu.Lock()
	defer c.peer.mu.Unlock()
	if c.peer.closed {
		return 0, syscall.EPIPE
	}
	if len(p) > 0 {
		c.peer.in = append(c.peer.in, chunk{arrives, slices.Clone(p), cost})
		c.peer.signal()
	}
	return len(p), nil
}

func (c *conn) Close() error {
	c.mu.Lock()
	c.closed, c.in = true, nil
	c.mu.Unlock()
	c.signal()
	c.peer.mu.Lock()
	c.peer.eof = true
	c.peer.mu.Unlock()
	c.peer.signal()
	return nil
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	c.deadline = t
	c.mu.Unlock()
	c.signal()
	return nil
}

func (c *conn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *conn) SetWriteDeadline(time.Time) error { return nil }
func (c *conn) LocalAddr() net.Addr              { return c.addr }
func (c *conn) RemoteAddr() net.Addr             { return c.addr }

// meter is a client's TLS connection. It prices the HTTP/2 frames that it encrypts.
type meter struct {
	*tls.Conn
	raw  *conn
	net  *network
	skip int // bytes until the next frame
	head []byte
}

func (m *meter) Write(p []byte) (int, error) {
	m.raw.owed.Add(int64(m.price(p)))
	return m.Conn.Write(p)
}

func (m *meter) price(p []byte) (cost time.Duration) {
	const headSize, dataFrame, headersFrame, pingFrame = 9, 0, 1, 6
	costs := m.net.costs.Load()
	for len(p) > 0 {
		n := min(m.skip, len(p))
		p, m.skip = p[n:], m.skip-n
		n = min(headSize-len(m.head), len(p))
		m.head, p = append(m.head, p[:n]...), p[n:]
		if len(m.head) < headSize {
			break
		}
		m.skip = int(m.head[0])<<16 | int(m.head[1])<<8 | int(m.head[2])
		switch m.head[3] {
		case dataFrame:
			cost += costs.kilobyte * time.Duration(m.skip) / 1000
		case headersFrame:
			m.net.requests.Add(1)
			cost += costs.request
		case pingFrame:
			m.net.pings.Add(1)
			cost += costs.ping
		}
		m.head = m.head[:0]
	}
	return cost
}

type listener struct {
	addr   net.Addr
	host   *host
	api    bool
	queue  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.queue:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error   { l.once.Do(func() { close(l.closed) }); return nil }
func (l *listener) Addr() net.Addr { return l.addr }

// host is the machine of one node.
type host struct {
	cpu   cpu
	lag   atomic.Int64 // delays every response to a client
	full  atomic.Bool  // it refuses new clients
	mu    sync.Mutex
	dead  bool
	conns []*conn
}

func (h *host) own(c *conn) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.conns = append(h.conns, c)
	return !h.dead
}

// kill is SIGKILL as the network sees it.
func (h *host) kill() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dead = true
	for _, c := range h.conns {
		c.Close()
	}
}

// disconnect closes the connections of all clients.
func (h *host) disconnect() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range h.conns {
		if c.cpu != nil {
			c.Close()
		}
	}
}

type network struct {
	ca                     *certstest.Cert
	costs                  atomic.Pointer[costs]
	listeners              map[string]*listener
	dials, pings, requests atomic.Int64
}

func (n *network) listen(h *host, addr string, api bool) *listener {
	l := &listener{addr: net.TCPAddrFromAddrPort(netip.MustParseAddrPort(addr)), host: h, api: api, queue: make(chan net.Conn, 1<<16), closed: make(chan struct{})}
	n.listeners[addr] = l
	return l
}

// dial connects a client, or the node on a host.
func (n *network) dial(from *host, addr string) (*conn, error) {
	time.Sleep(2 * latency)
	l := n.listeners[addr]
	near, far := &conn{addr: l.addr, wake: make(chan struct{}, 1)}, &conn{addr: l.addr, wake: make(chan struct{}, 1)}
	near.peer, far.peer = far, near
	if l.api {
		far.cpu, far.lag = &l.host.cpu, &l.host.lag
		n.dials.Add(1)
	}
	if l.api && l.host.full.Load() || from != nil && !from.own(near) || !l.host.own(far) {
		return nil, syscall.ECONNREFUSED
	}
	l.queue <- far
	return near, nil
}

func (n *network) clientTLS() *tls.Config {
	return &tls.Config{RootCAs: certs.Pool(n.ca.Certificate), ServerName: "node", NextProtos: []string{"h2"}}
}

// dialAPI does the handshake itself, so that the meter sees the plain text.
func (n *network) dialAPI(ctx context.Context, _, addr string) (net.Conn, error) {
	raw, err := n.dial(nil, addr)
	if err != nil {
		return nil, err
	}
	secured := tls.Client(raw, n.clientTLS())
	if err := secured.HandshakeContext(ctx); err != nil {
		raw.Close()
		return nil, err
	}
	return struct{ net.Conn }{&meter{Conn: secured, raw: raw, net: n, skip: len("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")}}, nil
}

// serverTLS charges the host for each handshake.
func (n *network) serverTLS(h *host) *tls.Config {
	config := &tls.Config{Certificates: []tls.Certificate{*n.ca.Issue("node").Pair()}, NextProtos: []string{"h2", "http/1.1"}}
	return &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		time.Sleep(time.Until(h.cpu.book(n.costs.Load().handshake)))
		return config, nil
	}}
}
