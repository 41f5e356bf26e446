// Package peer makes and accepts the connections between nodes. It
// authenticates them and routes each to a service.
package peer

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// Handler serves a connection, and must close it.
type Handler func(net.Conn)

// Config configures a [Port].
type Config struct {
	ID       string
	Listener net.Listener // nil for a node that only connects to itself
	Dial     func(ctx context.Context, addr string) (net.Conn, error)
	TLS      func() *tls.Config // for each connection, in both directions; nil, or a nil result, for plain TCP
	Timeout  time.Duration      // for dialling and the handshake
	// Route accepts or refuses an authenticated connection.
	Route func(Hello) (Handler, error)
	// Misdirected, if not nil, is told about authenticated connections for another node.
	Misdirected func(Hello)
	// Refused is told about failed incoming connections.
	Refused func(error)
}

// Port owns all peer connections of a node. It is safe for concurrent use.
type Port struct {
	cfg   Config
	tasks sync.WaitGroup

	mu    sync.Mutex
	conns map[net.Conn][][]*x509.Certificate // with their verified chains; nil after Close
}

// NewPort returns a port that can dial. It accepts after [Port.Start].
func NewPort(cfg Config) *Port {
	return &Port{cfg: cfg, conns: make(map[net.Conn][][]*x509.Certificate)}
}

// conn is a connection that its port can close.
type conn struct {
	net.Conn          // raw, or TLS over it
	raw      net.Conn // closing it never blocks, unlike a TLS shutdown
	port     *Port
}

func (c *conn) Close() error {
	c.port.mu.Lock()
	defer c.port.mu.Unlock()
	delete(c.port.conns, c.raw)
	return c.raw.Close()
}

// track registers a connection and starts serve, if not nil, in a goroutine.
func (p *Port) track(raw net.Conn, serve func(*conn)) (*conn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.conns == nil {
		raw.Close()
		return nil, net.ErrClosed
	}
	p.conns[raw] = nil
	c := &conn{Conn: raw, raw: raw, port: p}
	if serve != nil {
		p.tasks.Go(func() { serve(c) })
	}
	return c, nil
}

// Start begins to accept connections.
func (p *Port) Start() {
	if p.cfg.Listener != nil {
		p.tasks.Go(p.acceptConnections)
	}
}

func (p *Port) acceptConnections() {
	var pending handshakes
	for !p.closed() {
		raw, err := p.cfg.Listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // such as too many open files
			p.cfg.Refused(err)
			time.Sleep(p.cfg.Timeout / 20)
			continue
		}
		pending.add(raw)
		_, _ = p.track(raw, func(c *conn) { // fails only after Close
			p.secure(c, tls.Server)
			handle := p.admit(c)
			pending.remove(raw)
			handle(c)
		})
	}
}

// admit runs the handshake. After a failure the handler just closes the connection.
func (p *Port) admit(c *conn) Handler {
	handle, err := p.answerHello(c)
	if err != nil {
		p.cfg.Refused(fmt.Errorf("from %v: %w", c.RemoteAddr(), err))
		return func(c net.Conn) { c.Close() }
	}
	return handle
}

// Dial connects to a service of the node at addr. If hello names this node, it
// uses an in-process pipe. ctx bounds only the connection attempt.
func (p *Port) Dial(ctx context.Context, addr string, hello Hello) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, p.cfg.Timeout)
	defer cancel()
	c, err := p.connect(ctx, addr, hello.To == p.cfg.ID)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { c.Close() })
	hello.From = p.cfg.ID
	err = sendHello(c, hello)
	if !stop() {
		if err = ctx.Err(); errors.Is(err, context.DeadlineExceeded) {
			err = fmt.Errorf("%w (is the node responsive, and is this its peer port, not a client port?)", err)
		}
	}
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("handshake with peer %s: %w", addr, err)
	}
	return c, nil
}

func (p *Port) connect(ctx context.Context, addr string, self bool) (*conn, error) {
	if self {
		near, far := net.Pipe()
		if _, err := p.track(far, func(c *conn) { p.admit(c)(c) }); err != nil {
			return nil, err
		}
		return p.track(near, nil)
	}
	raw, err := p.cfg.Dial(ctx, addr)
	if err != nil {
		return nil, storeerr.MarkDeadline(ctx, err)
	}
	c, err := p.track(raw, nil)
	if err == nil {
		p.secure(c, tls.Client)
	}
	return c, err
}

func (p *Port) closed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.conns == nil
}

// Disconnect closes all connections. The port stays open for new ones.
func (p *Port) Disconnect() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.conns {
		c.Close()
	}
}

// Close closes the listener and all connections. Nothing is sent after it
// returns. It does not wait for handlers, so they may call it.
func (p *Port) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.conns != nil && p.cfg.Listener != nil {
		p.cfg.Listener.Close()
	}
	for c := range p.conns {
		c.Close()
	}
	p.conns = nil
}

// Wait waits for the handlers of a closed port.
func (p *Port) Wait() { p.tasks.Wait() }
