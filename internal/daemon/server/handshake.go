package server

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/go-dlm/dlm/internal/apiconv"
)

const (
	// maxProbers bounds the addresses that are remembered as sources of health probes.
	maxProbers = 16
	// probesPerSecond bounds the handshakes of those addresses that skip the queue.
	probesPerSecond = 4
)

var errHandshakeBusy = errors.New("the node is busy with other handshakes")

// handshakeGate keeps a storm of new TLS connections from starving the established ones:
// a handshake costs as much CPU time as about 85 renewals. It runs few at a time, and the
// newest first, because that client is the least likely to have given up.
//
// A turn lasts from a complete ClientHello until the next read or write. It covers the key
// exchange and the signature, and never a wait for the peer.
type handshakeGate struct {
	onRefusal func()
	probes    *rate.Limiter

	mu      sync.Mutex
	free    int             // turns; zero while any connection waits
	waiting []chan struct{} // the newest last; each is closed when its turn has come
	probers []string        // the latest last
}

func newHandshakeGate(onRefusal func()) *handshakeGate {
	return &handshakeGate{
		onRefusal: onRefusal,
		probes:    rate.NewLimiter(probesPerSecond, probesPerSecond),
		free:      max(runtime.GOMAXPROCS(0)/2, 1),
	}
}

// wrapConfig returns a configuration whose handshakes on a gatedListener pass the gate.
func (g *handshakeGate) wrapConfig(config *tls.Config) *tls.Config {
	if config == nil {
		return nil
	}
	gated := config.Clone()
	gated.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if conn, ok := hello.Conn.(*gatedConn); ok && !g.isProbe(conn) {
			if !g.enter() {
				g.onRefusal()
				conn.Close() // clients take a TLS alert for a wrong setup, and would not retry
				return nil, errHandshakeBusy
			}
			conn.gate.Store(g)
		}
		if config.GetConfigForClient == nil {
			return nil, nil
		}
		return config.GetConfigForClient(hello)
	}
	return gated
}

// enter reports whether it got a turn in time. If so, leave must follow.
func (g *handshakeGate) enter() bool {
	turn := make(chan struct{})
	g.mu.Lock()
	if g.free > 0 {
		g.free--
		close(turn)
	} else {
		g.waiting = append(g.waiting, turn)
	}
	g.mu.Unlock()
	select {
	case <-turn:
	case <-time.After(apiconv.HandshakeWait):
		if g.withdraw(turn) {
			return false
		}
	}
	// All other work runs once before each handshake. Without this, connections on a node
	// with one core would queue in the scheduler, ahead of renewals, and never here.
	runtime.Gosched()
	return true
}

// withdraw reports false if the turn has already come.
func (g *handshakeGate) withdraw(turn chan struct{}) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	i := slices.Index(g.waiting, turn)
	if i >= 0 {
		g.waiting = slices.Delete(g.waiting, i, i+1)
	}
	return i >= 0
}

func (g *handshakeGate) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	last := len(g.waiting) - 1
	if last < 0 {
		g.free++
		return
	}
	close(g.waiting[last])
	g.waiting = g.waiting[:last]
}

// noteProbers remembers who sends health probes. A probe that the gate refused could get a
// busy node restarted, and a handshake does not show what will follow it.
func (g *handshakeGate) noteProbers(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host, _, _ := net.SplitHostPort(r.RemoteAddr)
		g.mu.Lock()
		g.probers = slices.DeleteFunc(g.probers, func(other string) bool { return other == host })
		g.probers = append(g.probers[max(len(g.probers)-maxProbers+1, 0):], host)
		g.mu.Unlock()
		next.ServeHTTP(w, r)
	})
}

func (g *handshakeGate) isProbe(conn net.Conn) bool {
	host, _, _ := net.SplitHostPort(conn.RemoteAddr().String())
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Contains(g.probers, host) && g.probes.Allow()
}

// gatedListener accepts connections that end their turn at the gate by themselves.
type gatedListener struct{ net.Listener }

func (l gatedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &gatedConn{Conn: conn}, nil
}

type gatedConn struct {
	net.Conn
	gate atomic.Pointer[handshakeGate] // set during its turn
}

func (c *gatedConn) endTurn() {
	if g := c.gate.Swap(nil); g != nil {
		g.leave()
	}
}

func (c *gatedConn) Read(p []byte) (int, error) {
	c.endTurn()
	return c.Conn.Read(p)
}

func (c *gatedConn) Write(p []byte) (int, error) {
	c.endTurn()
	return c.Conn.Write(p)
}

func (c *gatedConn) Close() error {
	c.endTurn()
	return c.Conn.Close()
}

// withoutGateErrors drops net/http's line for each refused handshake. A metric counts them.
type withoutGateErrors struct{ slog.Handler }

func (h withoutGateErrors) Handle(ctx context.Context, r slog.Record) error {
	if strings.HasSuffix(r.Message, errHandshakeBusy.Error()) {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}
