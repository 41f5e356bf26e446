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

	"github.com/go-dlm/dlm/internal/pace"
)

// These bound how long a request must have had no response to count as stalled. A stall
// does not end the request, unless a later one needs its HTTP/2 connection. That doubles the time.
const (
	minStallTime = time.Second
	maxStallTime = 16 * time.Second
)

// Detector follows the requests of one backend. The zero value is ready to use.
type Detector struct {
	stalled  atomic.Pointer[connUse] // the last stalled request, or nil
	answered atomic.Pointer[connUse] // the last request that got a response, or nil
	latency  pace.Estimate           // of watched requests
}

// Request follows the connection of one request.
type Request struct {
	detector *Detector
	waiting  atomic.Pointer[connUse] // nil unless a response is due
	watched  atomic.Bool
}

type connUse struct {
	conn    net.Conn
	since   time.Time
	request *Request
}

// Trace returns the context for a request. Call [Request.Abandon] if that ends first.
func (d *Detector) Trace(ctx context.Context) (context.Context, *Request) {
	r := &Request{detector: d}
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: r.gotConn, GotFirstResponseByte: r.gotResponse}), r
}

// Time counts the request's response time, so that requests to a slow server do not pass for
// stalled. Call it before sending a request that the server should answer at once.
func (r *Request) Time() { r.watched.Store(true) }

// Watch is Time, and also keeps later requests away from a connection on which this one has stalled, while
// this one goes on waiting. Call it before sending a request that the server should answer
// at once, and call stop afterwards.
func (r *Request) Watch() (stop func()) {
	r.Time()
	timer := time.AfterFunc(r.detector.stallTime()+minStallTime/10, func() { // connecting takes a moment
		if use := r.waiting.Load(); use != nil {
			r.detector.stalled.Store(use)
		}
	})
	return func() { timer.Stop() }
}

func (d *Detector) stallTime() time.Duration { return d.latency.Patience(minStallTime, maxStallTime) }

// gotConn closes a connection that has been idle since before a stall. Nothing has been
// written to it, so net/http takes another. It also closes an HTTP/2 connection on which
// a request has stalled, because no request gets a new one while that is open.
func (r *Request) gotConn(info httptrace.GotConnInfo) {
	now := time.Now()
	switch stalled := r.detector.stalled.Load(); {
	case stalled == nil:
	case info.WasIdle && now.Add(-info.IdleTime).Before(stalled.since):
		closeConn(info.Conn)
	case info.Conn == stalled.conn:
		stalled.request.Abandon()
	}
	r.waiting.Store(&connUse{info.Conn, now, r})
}

func (r *Request) gotResponse() {
	use := r.waiting.Swap(nil)
	if use == nil {
		return
	}
	r.detector.answered.Store(use)
	r.detector.stalled.CompareAndSwap(use, nil) // it was only slow
	if r.watched.Load() {
		r.detector.latency.Observe(time.Since(use.since))
	}
}

// Abandon closes the connection if the request has stalled. It spares an HTTP/2
// connection on which a later request got a response.
func (r *Request) Abandon() {
	d, use := r.detector, r.waiting.Load()
	if use == nil || time.Since(use.since) < d.stallTime() {
		return
	}
	if other := d.answered.Load(); other != nil && other.conn == use.conn && other.since.After(use.since) {
		return
	}
	if !r.waiting.CompareAndSwap(use, nil) {
		return
	}
	d.stalled.Store(use)
	if r.watched.Load() {
		d.latency.Observe(time.Since(use.since)) // or a slow server would never get to respond
	}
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
