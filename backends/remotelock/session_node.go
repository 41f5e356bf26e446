package remotelock

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"connectrpc.com/connect"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/certs"
)

// maxResponseBytes fits a listing of a million holders.
const maxResponseBytes = 256 << 20

// idlePing is the silence after which a connection is pinged. Pings of idle clients would
// cost a node more than their renewals; requests find a frozen node by themselves.
const idlePing = 15 * time.Second

var clientOptions = connect.WithReadMaxBytes(maxResponseBytes)

// connection is an HTTP/2 [http.ClientConn], or an http1Pool.
type connection interface {
	http.RoundTripper
	io.Closer
	Available() int
}

// node is a connection to one daemon, or to a proxy in front of some.
type node struct {
	addr, url string
	token     func() string
	timeout   time.Duration
	conn      connection
	steps     dlmv1connect.DriverServiceClient
	locks     dlmv1connect.LockServiceClient
	info      *dlmv1.InfoResponse
	clocks    clocks
	chain     atomic.Pointer[[]*x509.Certificate] // the server's, as verified
	greeting  time.Duration                       // the round trip of the first request
	pinging   atomic.Bool
	// advice says why no node could serve when this one was selected. It is nil if
	// the cause is unknown, and once the node has served a step.
	advice atomic.Pointer[string]

	mu      sync.Mutex
	batches int  // in progress
	closing bool // the last batch closes the connection

	// selector.mu guards these.
	responses int  // to batches and pings
	overdue   int  // requests
	silent    bool // a request was overdue, and the node has not recovered

	// Set when the node is selected.
	since   time.Time
	current context.Context // ends when new calls must go elsewhere
	retire  context.CancelFunc
}

// dial connects to a target and asks for its state. It uses HTTP/1.1 only if HTTP/2
// is not available.
func dial(ctx context.Context, t target, opts *settings) (*node, error) {
	n, config := newNode(t, opts), opts.tlsFor(t)
	start := time.Now()
	conn, err := dialHTTP2(ctx, t.addr, config, opts)
	if refusedByGate(err, time.Since(start)) {
		return nil, &driver.UnreachableError{Err: fmt.Errorf("%w (%w)", errBusy, err)}
	}
	if err != nil {
		return nil, &driver.UnreachableError{Err: explainDial(err, config)}
	}
	if conn != nil {
		if err = n.greet(ctx, conn, 1); err == nil {
			return n, nil
		}
		// Without TLS there is no negotiation, and a proxy just rejects HTTP/2.
		if config != nil || isResponse(err) || ctx.Err() != nil {
			return nil, handshakeError(err, config)
		}
	}
	n = newNode(t, opts)
	switch second := n.greet(ctx, newHTTP1Pool(t, opts), proxyGreetings); {
	case second == nil:
		return n, nil
	case err == nil || isResponse(second) || ctx.Err() != nil:
		err = second
	}
	return nil, handshakeError(err, config)
}

var errBusy = errors.New("the node is busy with other connections; try again in a second")

// refusedByGate reports whether a dial failed as it does when a node sheds handshakes: the
// connection is closed after a wait. A node at max-connections closes it at once.
func refusedByGate(err error, took time.Duration) bool {
	return took >= apiconv.HandshakeWait && (errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET))
}

func newNode(t target, opts *settings) *node {
	_, port, _ := net.SplitHostPort(t.addr)
	base := url.URL{Scheme: "http", Host: net.JoinHostPort(t.host, port), Path: opts.Path}
	if opts.TLSSource != nil {
		base.Scheme = "https"
	}
	n := &node{addr: t.addr, url: base.String(), token: opts.TokenSource, timeout: opts.Timeout}
	n.steps = dlmv1connect.NewDriverServiceClient(n, n.url, clientOptions)
	n.locks = dlmv1connect.NewLockServiceClient(n, n.url, clientOptions)
	return n
}

// dialHTTP2 returns nil if the TLS handshake selects another protocol.
func dialHTTP2(ctx context.Context, addr string, config *tls.Config, opts *settings) (*http.ClientConn, error) {
	transport := &http.Transport{
		DialContext:     opts.Dial,
		TLSClientConfig: config,
		Protocols:       new(http.Protocols),
		HTTP2:           &http.HTTP2Config{SendPingTimeout: idlePing, PingTimeout: max(idlePing, maxTimeouts*opts.Timeout)},
	}
	if config == nil {
		transport.Protocols.SetUnencryptedHTTP2(true)
		return transport.NewClientConn(ctx, "http", addr)
	}
	transport.Protocols.SetHTTP1(true)
	transport.Protocols.SetHTTP2(true)
	var protocol string
	trace := &httptrace.ClientTrace{TLSHandshakeDone: func(state tls.ConnectionState, _ error) { protocol = state.NegotiatedProtocol }}
	conn, err := transport.NewClientConn(httptrace.WithClientTrace(ctx, trace), "https", addr)
	if err == nil && protocol != "h2" {
		conn.Close()
		return nil, nil
	}
	return conn, err
}

// proxyGreetings allows for a proxy that sends a request to a frozen node.
const proxyGreetings = 3

// greet asks for the node's state, again after each quarter of the timeout, and takes
// the first result. It closes the connection if that is an error.
func (n *node) greet(ctx context.Context, conn connection, attempts int) error {
	n.conn = conn
	ctx, cancel := context.WithCancel(ctx)
	var first sync.Once
	var running sync.WaitGroup
	var failure error
	for attempt := 1; ; attempt++ {
		running.Go(func() {
			defer cancel()
			sent := time.Now()
			info, err := n.steps.Info(ctx, &dlmv1.InfoRequest{})
			first.Do(func() { n.info, n.greeting, failure = info, time.Since(sent), err })
		})
		if attempt == attempts || task.Sleep(ctx, n.timeout/4) != nil {
			break
		}
	}
	running.Wait()
	cancel()
	if failure != nil {
		conn.Close()
		return failure
	}
	n.clocks.observe(n.info.Now)
	return nil
}

// isResponse reports whether an error came in an HTTP response.
func isResponse(err error) bool {
	return connect.IsWireError(err) || errors.As(err, new(*foreignResponseError))
}

// handshakeError names the likely cause. A TLS 1.3 server rejects a client
// certificate after the handshake, which may show only as a closed connection.
func handshakeError(err error, config *tls.Config) error {
	if detail := apiconv.Detail(err); detail != nil {
		return apiconv.DecodeError(detail)
	}
	if foreign, ok := errors.AsType[*foreignResponseError](err); ok {
		if config == nil && foreign.status == http.StatusBadRequest { // how servers respond to plain text on a TLS port
			return &driver.UnreachableError{Err: fmt.Errorf("%w; if the port uses TLS, write dlms://", foreign)}
		}
		return &driver.UnreachableError{Err: foreign}
	}
	hint := "check the port, the server's max-connections, and whether it needs TLS (dlms://)"
	if config != nil {
		hint = "check the port, the server's max-connections, and the client certificate"
		if dates := certs.CheckDates(ownChain(config)...); dates != nil {
			return apiconv.DecodeError(apiconv.EncodeError(apiconv.Refusef(ErrUnauthenticated, "the client's %v", dates)))
		}
	}
	if connect.CodeOf(err) == connect.CodeDeadlineExceeded {
		hint = "the node does not respond"
	}
	return &driver.UnreachableError{Err: fmt.Errorf("%w; %s", err, hint)}
}

// Do implements connect.HTTPClient. Unlike an http.Client, it never repeats or
// redirects a request.
func (n *node) Do(req *http.Request) (*http.Response, error) {
	if token := n.token(); token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := n.conn.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	n.noteChain(resp.TLS)
	return fromDaemon(resp)
}

// keepOpen keeps the connection of a retired node open until done is called.
func (n *node) keepOpen() (done func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.batches++
	return func() {
		n.mu.Lock()
		n.batches--
		last := n.batches == 0 && n.closing
		n.mu.Unlock()
		if last {
			n.conn.Close()
		}
	}
}

func (n *node) closeWhenUnused() {
	defer n.keepOpen()()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.closing = true
}

func (n *node) usable() bool { return n.current.Err() == nil && n.conn.Available() > 0 }

// minTenure limits reconnects while no node can reach the store.
const minTenure = 250 * time.Millisecond

// noteError retires the node if it reported that it cannot serve. So it does if the
// node rejects the client, because only a new connection presents a new certificate.
func (n *node) noteError(err error) {
	if errors.Is(err, ErrUnauthenticated) || errors.Is(err, apiconv.ErrUnavailable) && time.Since(n.since) >= minTenure {
		n.retire()
	}
}
