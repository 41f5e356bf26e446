package zklock

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm/internal/backend/connerr"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

const (
	minRedialPause = 20 * time.Millisecond
	maxRedialPause = 500 * time.Millisecond
	// headerLen covers the handshake response's length, protocol version, timeout and session ID.
	headerLen       = 4 + 4 + 4 + 8
	maxHandshakeLen = 1 << 10
)

type discardLogger struct{}

func (discardLogger) Printf(string, ...any) {}

// roundRobin is a [zk.HostProvider] that leaves name resolution to each dial.
// Only the client's goroutine uses it.
type roundRobin struct {
	s       *session
	servers []string
	next    int
}

func (r *roundRobin) Init(servers []string) error {
	r.servers = servers
	return nil
}

func (r *roundRobin) Len() int   { return len(r.servers) }
func (r *roundRobin) Connected() {}

// Next sets retryStart only for an ended session. It makes the client sleep for a
// second, but is also the only point at which it notices that it was closed.
func (r *roundRobin) Next() (server string, retryStart bool) {
	r.next = (r.next + 1) % len(r.servers)
	return r.servers[r.next], r.s.ended()
}

// redialPause counts an attempt, and backs off once every server has failed.
func (s *session) redialPause() time.Duration {
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	rounds := s.dialFailures / len(s.b.servers)
	s.dialFailures++
	if s.b.loginRefused.Load() {
		return maxRedialPause // the handshake succeeds, so no failure is counted
	}
	if rounds == 0 {
		return 0
	}
	return pace.Backoff{First: minRedialPause, Max: maxRedialPause}.Ceiling(rounds + 1)
}

// dialLimits returns the time for an attempt to connect, and for that and the handshake. A
// hung server must leave enough of the session to try another, so both are short until all
// servers have timed out in a row. The servers may then be only slow. A session that is not
// established yet has nothing to lose, so it is impatient only once, and only if there is
// another server to try.
func (s *session) dialLimits(clientLimit time.Duration) (connect, handshake time.Duration) {
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	limit := min(max(s.b.opts.SessionTimeout/10, 250*time.Millisecond), 5*time.Second)
	shortAttempts := len(s.b.servers)
	if s.id == 0 {
		shortAttempts = min(shortAttempts-1, 1)
	}
	if s.dialTimeouts >= shortAttempts {
		return 5 * limit, 5 * limit
	}
	return min(clientLimit, limit), 2 * limit
}

// dial is the client's [zk.Dialer].
func (s *session) dial(network, addr string, timeout time.Duration) (net.Conn, error) {
	if err := task.Sleep(s.ctx, s.redialPause()); err != nil {
		return nil, err
	}
	start := time.Now()
	connectLimit, handshakeLimit := s.dialLimits(timeout)
	conn, err := s.b.connect(network, addr, connectLimit)
	if connerr.ClosedByPeer(err) {
		return nil, s.dialFailed(sessionRefused(addr, err))
	}
	if err != nil {
		return nil, s.dialFailed(fmt.Errorf("%s: %w", addr, err))
	}
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	if s.ended() {
		return nil, errors.Join(zk.ErrClosing, conn.Close())
	}
	s.socket = &socket{Conn: conn, s: s, addr: addr, dialed: start, handshakeDeadline: start.Add(handshakeLimit)}
	return s.socket, nil
}

// sessionRefused lists why a server may close a new connection. It never gives a reason.
func sessionRefused(addr string, err error) error {
	return fmt.Errorf("%s did not accept the session (check maxClientCnxns, quorum, TLS and any proxy): %w", addr, err)
}

func (s *session) dialFailed(err error) error {
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	s.dialErr = err
	s.dialTimeouts++
	if timeout, ok := errors.AsType[net.Error](err); !ok || !timeout.Timeout() {
		s.dialTimeouts = 0
	}
	return err
}

func (b *Backend) connect(network, addr string, timeout time.Duration) (net.Conn, error) {
	opts := &b.opts
	c, err := opts.Dial(network, addr, timeout)
	if err != nil || opts.TLS == nil {
		return c, err
	}
	cfg := opts.TLS.Clone()
	if opts.tlsSource != nil {
		cfg = opts.tlsSource()
	}
	if cfg.ServerName == "" {
		if host, _, err := net.SplitHostPort(addr); err == nil {
			cfg.ServerName = host
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	t := tls.Client(c, cfg)
	if err := t.HandshakeContext(ctx); err != nil {
		_ = c.Close()
		return nil, err
	}
	return t, nil
}

// socket is a connection that inspects the handshake response. The client hides
// the negotiated timeout, and would wait for that response for several timeouts.
type socket struct {
	net.Conn
	s                 *session
	addr              string // as in the list of servers
	dialed            time.Time
	handshakeDeadline time.Time
	header            []byte // the first headerLen bytes received
	suspected         bool   // the servers are being probed; guarded by Backend.mu

	unanswered atomic.Pointer[time.Time] // the first write since the last read
}

func (c *socket) Write(p []byte) (int, error) {
	if c.unanswered.Load() == nil {
		c.unanswered.CompareAndSwap(nil, new(time.Now()))
	}
	return c.Conn.Write(p)
}

// silence returns how long the connection has been waiting for a response.
func (c *socket) silence() time.Duration {
	if since := c.unanswered.Load(); since != nil {
		return time.Since(*since)
	}
	return 0
}

func (c *socket) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if since := c.unanswered.Swap(nil); since != nil && err == nil {
		c.s.b.latency.Observe(time.Since(*since))
	}
	if len(c.header) == headerLen {
		c.observeRefusal(p[:n])
		return n, err
	}
	c.header = append(c.header, p[:min(n, headerLen-len(c.header))]...)
	if !plausibleHeader(c.header) {
		return 0, c.s.dialFailed(&ServerError{Problem: ProblemNotZooKeeper, Detail: c.RemoteAddr().String()})
	}
	if err != nil {
		err = c.s.dialFailed(sessionRefused(c.addr, err))
	}
	return n, err
}

// observeRefusal records whether the server refuses the login or its absence. It says so in response
// to one request or ping, and the others see only a closed connection. The client
// reads a response's length first, and then the rest.
func (c *socket) observeRefusal(data []byte) {
	const lengthLen, bareResponseLen = 4, 4 + 8 + 4 // request ID, transaction ID, error code
	if len(data) > lengthLen {
		code := int32(binary.BigEndian.Uint32(data[len(data)-4:]))
		c.s.b.loginRefused.Store(len(data) == bareResponseLen && (code == codeLoginRequired || code == codeAuthFailed))
	}
}

// plausibleHeader checks a partial header. The client would allocate any length.
func plausibleHeader(header []byte) bool {
	if len(header) < 4 {
		return true
	}
	size := binary.BigEndian.Uint32(header)
	return size >= headerLen-4 && size <= maxHandshakeLen && (len(header) < 8 || binary.BigEndian.Uint32(header[4:]) == 0)
}

func (c *socket) sessionID() int64 { return int64(binary.BigEndian.Uint64(c.header[12:])) }

func (c *socket) sessionTimeout() time.Duration {
	return time.Duration(int32(binary.BigEndian.Uint32(c.header[8:]))) * time.Millisecond
}

func (c *socket) SetReadDeadline(t time.Time) error {
	if len(c.header) < headerLen {
		t = c.handshakeDeadline
	}
	return c.Conn.SetReadDeadline(t)
}

// disconnect closes the connection, which may be nil.
func (c *socket) disconnect() {
	if c != nil {
		_ = c.Close()
	}
}
