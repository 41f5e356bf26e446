package raftlock

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"time"
)

// memNetwork connects nodes by pipes, so that they can run under synctest. Its
// addresses are only names. A route can be blocked or slow in one direction.
type memNetwork struct {
	direct bool // no faults, at half the cost

	mu        sync.Mutex
	listeners map[string]*memListener
	blocked   map[route]chan struct{} // closed when the route heals
	delay     map[route]time.Duration
	conns     []net.Conn
}

type route struct{ from, to string }

func newMemNetwork() *memNetwork {
	return &memNetwork{
		listeners: make(map[string]*memListener),
		blocked:   make(map[route]chan struct{}), delay: make(map[route]time.Duration),
	}
}

type memListener struct {
	addr     string
	incoming chan net.Conn
	closed   chan struct{}
	once     sync.Once
}

func (l *memListener) Accept() (conn net.Conn, err error) {
	select {
	case conn = <-l.incoming:
	case <-l.closed:
		err = net.ErrClosed
	}
	return conn, err
}

func (l *memListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

func (l *memListener) Addr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(l.addr))
}

func (m *memNetwork) listen(addr string) net.Listener {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.listeners[addr] = &memListener{addr: addr, incoming: make(chan net.Conn), closed: make(chan struct{})}
	return m.listeners[addr]
}

var errRefused = errors.New("connection refused")

func (m *memNetwork) dial(ctx context.Context, from, to string) (net.Conn, error) {
	m.mu.Lock()
	l := m.listeners[to]
	m.mu.Unlock()
	if l == nil {
		return nil, errRefused
	}
	server, serverSide := net.Pipe()
	select {
	case l.incoming <- server:
	case <-l.closed:
		return nil, errRefused
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if m.direct {
		return serverSide, nil
	}
	client, clientSide := net.Pipe()
	m.mu.Lock()
	m.conns = append(m.conns, clientSide)
	m.mu.Unlock()
	go m.carry(route{from, to}, clientSide, serverSide)
	go m.carry(route{to, from}, serverSide, clientSide)
	return client, nil
}

// carry copies one direction. Like TCP, it delivers what a blocked route held
// back, even after the sender has closed the connection.
func (m *memNetwork) carry(r route, src, dst net.Conn) {
	defer dst.Close()
	buf := make([]byte, 4096)
	for {
		n, err := src.Read(buf)
		m.mu.Lock()
		healed, delay := m.blocked[r], m.delay[r]
		m.mu.Unlock()
		if healed != nil {
			<-healed
		}
		time.Sleep(delay)
		if err != nil {
			return
		}
		if _, err := dst.Write(buf[:n]); err != nil {
			return
		}
	}
}

func (m *memNetwork) block(from, to string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if r := (route{from, to}); m.blocked[r] == nil {
		m.blocked[r] = make(chan struct{})
	}
}

func (m *memNetwork) slowDown(from, to string, delay time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.delay[route{from, to}] = delay
}

// reset breaks all connections.
func (m *memNetwork) reset() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range m.conns {
		c.Close()
	}
	m.conns = nil
}

func (m *memNetwork) heal() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, healed := range m.blocked {
		close(healed)
	}
	clear(m.blocked)
	clear(m.delay)
}
