// Package httpstall closes HTTP connections that have gone silent.
//
// A firewall or a NAT can drop open connections without a sign. net/http would then
// use up its idle HTTP/1.1 connections, one timeout at a time, and keep an HTTP/2
// connection until TCP gives up. The client may be the caller's, so this package
// finds these connections with a trace.
package httpstall

import (
	"context"
	"crypto/tls"
	"net"
	"net/http/httptrace"
	"sync/atomic"
	"time"
)

// stallTime is how long a request must have had no response to count as stalled.
const stallTime = time.Second

// Detector follows the requests of one backend. The zero value is ready to use.
type Detector struct {
	stalled  atomic.Pointer[time.Time] // when the last stalled request was sent, or nil
	answered atomic.Pointer[connUse]   // the last request that got a response, or nil
}

// Request follows the connection of one request.
type Request struct {
	detector *Detector
	waiting  atomic.Pointer[connUse] // nil unless a response is due
}

type connUse struct {
	conn  net.Conn
	since time.Time
}

// Trace returns the context for a request. Call [Request.Abandon] if that ends first.
func (d *Detector) Trace(ctx context.Context) (context.Context, *Request) {
	r := &Request{detector: d}
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: r.gotConn, GotFirstResponseByte: func() { d.answered.Store(r.waiting.Swap(nil)) },
	}), r
}

// gotConn closes a connection that has been idle since before a stall. Nothing has
// been written to it, so net/http takes another.
func (r *Request) gotConn(info httptrace.GotConnInfo) {
	now := time.Now()
	if stalled := r.detector.stalled.Load(); stalled != nil && info.WasIdle && now.Add(-info.IdleTime).Before(*stalled) {
		closeConn(info.Conn)
	}
	r.waiting.Store(&connUse{info.Conn, now})
}

// Abandon closes the connection if the request has stalled. It spares an HTTP/2
// connection on which a later request got a response.
func (r *Request) Abandon() {
	use := r.waiting.Load()
	if use == nil || time.Since(use.since) < stallTime {
		return
	}
	if other := r.detector.answered.Load(); other != nil && other.conn == use.conn && other.since.After(use.since) {
		return
	}
	r.detector.stalled.Store(&use.since)
	closeConn(use.conn)
}

// closeConn skips the TLS alert, which can block on a dead connection.
func closeConn(conn net.Conn) {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	if conn != nil {
		_ = conn.Close()
	}
}
