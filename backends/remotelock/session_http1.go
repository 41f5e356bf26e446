package remotelock

import (
	"context"
	"crypto/tls"
	"math"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
)

const (
	// maxConnsPerLane keeps a burst of calls from using up the proxy's connections,
	// of which nginx has 512 by default.
	maxConnsPerLane = 32
	// idleConnTimeout is below the 60s or more after which proxies close a connection.
	idleConnTimeout = 30 * time.Second
)

// renewalKey marks the context of a request that renews locks.
type renewalKey struct{}

// http1Pool is the connections to a proxy that does not speak HTTP/2. Each carries
// one request at a time, so requests that may be slow have separate lanes.
//
// A transport repeats a POST request only if none of it was sent.
type http1Pool struct {
	addr   string
	dial   func(ctx context.Context, network, addr string) (net.Conn, error)
	tls    func() *tls.Config // nil for plain text
	limit  time.Duration      // to connect
	open   context.Context
	cancel context.CancelFunc

	urgent, steps, others *http.Transport
	stepsInFlight         atomic.Int64
}

func newHTTP1Pool(t target, opts *settings) *http1Pool {
	p := &http1Pool{addr: t.addr, dial: opts.Dial, limit: opts.minDialTimeout}
	if p.dial == nil {
		p.dial = new(net.Dialer).DialContext
	}
	if opts.TLSSource != nil {
		p.tls = func() *tls.Config { return opts.tlsFor(t) }
	}
	//lint:ignore fatcontext it is set once, from the background context
	p.open, p.cancel = context.WithCancel(context.Background())
	p.urgent, p.steps, p.others = p.newLane(0), p.newLane(maxConnsPerLane), p.newLane(maxConnsPerLane)
	return p
}

func (p *http1Pool) newLane(maxConns int) *http.Transport {
	connect := func(context.Context, string, string) (net.Conn, error) { return p.connect() }
	return &http.Transport{
		DialContext: connect, DialTLSContext: connect,
		MaxConnsPerHost: maxConns, MaxIdleConnsPerHost: maxConnsPerLane, IdleConnTimeout: idleConnTimeout,
	}
}

// connect returns a connection that ends with the pool.
func (p *http1Pool) connect() (net.Conn, error) {
	ctx, cancel := context.WithTimeout(p.open, p.limit)
	defer cancel()
	raw, err := p.dial(ctx, "tcp", p.addr)
	if err != nil {
		return nil, err
	}
	conn := pooledConn{raw, context.AfterFunc(p.open, func() { raw.Close() })}
	if p.tls == nil {
		return conn, nil
	}
	config := p.tls()
	config.NextProtos = []string{"http/1.1"}
	secure := tls.Client(conn, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, err
	}
	return secure, nil
}

type pooledConn struct {
	net.Conn
	forget func() bool
}

func (c pooledConn) Close() error {
	c.forget()
	return c.Conn.Close()
}

func (p *http1Pool) RoundTrip(req *http.Request) (*http.Response, error) {
	renews := req.Context().Value(renewalKey{}) != nil
	switch path := req.URL.Path; {
	// A renewal prefers the connection of its grant, because the proxy may accept no new one.
	case renews && p.stepsInFlight.Load() > 0, strings.HasSuffix(path, dlmv1connect.DriverServiceListenProcedure):
		return p.urgent.RoundTrip(req)
	case strings.HasSuffix(path, dlmv1connect.DriverServiceBatchProcedure):
		p.stepsInFlight.Add(1)
		defer p.stepsInFlight.Add(-1)
		return p.steps.RoundTrip(req)
	}
	return p.others.RoundTrip(req)
}

// Available is as for [http.ClientConn]: a pool always takes another request.
func (*http1Pool) Available() int { return math.MaxInt }

// Close also ends the requests in progress.
func (p *http1Pool) Close() error {
	p.cancel()
	return nil
}
