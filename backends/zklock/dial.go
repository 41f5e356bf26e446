package zklock

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"
)

// silence swallows what the client would print.
type silence struct{}

func (silence) Printf(string, ...any) {}

// rotation goes round the servers. Their names are looked up at every attempt.
type rotation struct {
	over <-chan struct{}

	mu      sync.Mutex
	servers []string
	next    int
}

func (r *rotation) Init(servers []string) error {
	r.servers = servers
	return nil
}

func (r *rotation) Len() int { return len(r.servers) }

// Next implements [zk.HostProvider]. The client waits a whole second when it is
// told that the servers begin anew, which we do by ourselves, but only then it
// notices that it was closed.
func (r *rotation) Next() (server string, retryStart bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	server = r.servers[r.next%len(r.servers)]
	r.next++
	select {
	case <-r.over:
		return server, true
	default:
		return server, false
	}
}

func (r *rotation) Connected() {}

const (
	minPause = 20 * time.Millisecond
	maxPause = 500 * time.Millisecond
)

var errOver = errors.New("zklock: session closed")

// dial connects to a server, after a pause if the last attempts have failed.
func (s *session) dial(network, addr string, timeout time.Duration) (net.Conn, error) {
	s.b.mu.Lock()
	failures := s.failures / len(s.b.servers)
	s.failures++ // until there is a session
	s.b.mu.Unlock()
	var pause <-chan time.Time
	if failures > 0 {
		timer := time.NewTimer(min(minPause<<min(failures, 10), maxPause))
		defer timer.Stop()
		pause = timer.C
	} else {
		now := make(chan time.Time, 1)
		now <- time.Time{}
		pause = now
	}
	select {
	case <-s.quit:
		return nil, errOver
	default:
	}
	select {
	case <-s.quit:
		return nil, errOver
	case <-pause:
	}
	began := time.Now()
	patience := s.b.patience()
	c, err := s.b.connect(network, addr, min(timeout, patience))
	if err != nil {
		s.b.mu.Lock()
		s.lastErr = fmt.Errorf("%s: %w", addr, err)
		s.b.mu.Unlock()
		return nil, err
	}
	w := &wire{Conn: c, s: s, began: began, patience: patience}
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	if s.over {
		_ = c.Close()
		return nil, errOver
	}
	s.wire = w
	return w, nil
}

func (b *Backend) connect(network, addr string, timeout time.Duration) (net.Conn, error) {
	opts := &b.opts
	c, err := opts.Dial(network, addr, timeout)
	if err != nil || opts.TLS == nil {
		return c, err
	}
	cfg := opts.TLS.Clone()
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

// patience bounds connecting to one server and its first answer, so that one
// that hangs leaves time within the session to find another.
func (b *Backend) patience() time.Duration {
	return min(max(b.opts.SessionTimeout/10, 250*time.Millisecond), 5*time.Second)
}

// wire is a connection that reads along until the session is told: the client
// keeps to itself what session time-out was granted. It also bounds the wait for
// that first answer, for which the client would wait longer than a session lasts.
type wire struct {
	net.Conn
	s        *session
	began    time.Time
	patience time.Duration

	head  []byte // the beginning of the first answer
	known bool   // all of it was read
}

// headLen is how long length, protocol version, time-out and session id are.
const headLen = 4 + 4 + 4 + 8

func (w *wire) Read(p []byte) (int, error) {
	n, err := w.Conn.Read(p)
	if !w.known {
		w.head = append(w.head, p[:min(n, headLen-len(w.head))]...)
		if len(w.head) >= 4 {
			// The client would allocate whatever size it is told.
			size := binary.BigEndian.Uint32(w.head)
			if size < headLen-4 || size > 1<<10 || len(w.head) >= 8 && binary.BigEndian.Uint32(w.head[4:]) != 0 {
				w.tell(&ServerError{Problem: ProblemNotZooKeeper, Detail: w.RemoteAddr().String()})
				return 0, errors.New("zklock: not a ZooKeeper server")
			}
		}
		if len(w.head) == headLen {
			w.known = true
			w.s.b.mu.Lock()
			w.s.dialing = hello{
				began:   w.began,
				timeout: time.Duration(int32(binary.BigEndian.Uint32(w.head[8:]))) * time.Millisecond,
				id:      int64(binary.BigEndian.Uint64(w.head[12:])),
			}
			w.s.b.mu.Unlock()
		} else if err != nil {
			w.tell(fmt.Errorf("%s did not accept the session (check quorum, maxClientCnxns and TLS): %w", w.RemoteAddr(), err))
		}
	}
	return n, err
}

func (w *wire) tell(err error) {
	w.s.b.mu.Lock()
	defer w.s.b.mu.Unlock()
	w.s.lastErr = err
}

func (w *wire) SetReadDeadline(t time.Time) error {
	if !w.known {
		return w.Conn.SetReadDeadline(w.began.Add(2 * w.patience))
	}
	return w.Conn.SetReadDeadline(t)
}
