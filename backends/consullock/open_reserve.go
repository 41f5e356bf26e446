package consullock

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptrace"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"
)

// reserve keeps one connection for renewals and releases while the backend holds locks. Other
// connections close when they are idle, and an agent at its limit accepts no more.
//
// Until a lock is held, the connection also serves other requests, one at a time. A holder
// therefore keeps the connection on which it was granted, and never needs a new one.
type reserve struct {
	transport *http.Transport

	mu       sync.Mutex
	users    int         // sessions that hold locks
	requests int         // in flight
	idle     *time.Timer // closes the connection if it has neither
}

// urgentKey marks the context of a request that may use the reserve of a holder.
type urgentKey struct{}

// renewalKey marks the context of an urgent request that is safe to repeat.
type renewalKey struct{}

func newReserve(like *http.Transport) *reserve {
	r := &reserve{transport: like.Clone()}
	r.transport.MaxConnsPerHost, r.transport.IdleConnTimeout = 1, 0
	r.idle = time.AfterFunc(idleConnTimeout, r.closeUnused)
	return r
}

// roundTrip sends a request on the reserve if that is free, and otherwise on others. A renewal
// that fails there waits for the reserve, because the agent may have refused a new connection.
func (r *reserve) roundTrip(req *http.Request, others http.RoundTripper) (*http.Response, error) {
	ctx := req.Context()
	if r.enter(ctx) {
		defer r.leave()
		return r.transport.RoundTrip(req)
	}
	resp, err := others.RoundTrip(req)
	if err == nil && resp.StatusCode != http.StatusTooManyRequests || ctx.Value(renewalKey{}) == nil || ctx.Err() != nil {
		return resp, err
	}
	if err == nil {
		resp.Body.Close()
	}
	again := req.Clone(ctx)
	if req.GetBody != nil {
		if again.Body, err = req.GetBody(); err != nil {
			return nil, err
		}
	}
	r.mu.Lock()
	r.requests++
	r.mu.Unlock()
	defer r.leave()
	return r.transport.RoundTrip(again)
}

// enter reports whether a request may use the reserve now. It must then call leave.
func (r *reserve) enter(ctx context.Context) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	admitted := r.requests == 0 && (r.users == 0 || ctx.Value(urgentKey{}) != nil)
	if admitted {
		r.requests++
	}
	return admitted
}

func (r *reserve) leave() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.requests--
	r.idle.Reset(idleConnTimeout)
}

// addUsers changes the number of users. It does nothing if r is nil.
func (r *reserve) addUsers(n int) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.users += n
	r.idle.Reset(idleConnTimeout)
}

func (r *reserve) closeUnused() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.users == 0 && r.requests == 0 {
		r.transport.CloseIdleConnections()
	}
}

// openForRenewals returns nil once renewals have a connection that a blocking query would not take.
func (b *Backend) openForRenewals(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, backgroundTimeout)
	defer cancel()
	if b.reserve != nil {
		return b.pingAgent(ctx)
	}
	// The application's client has one pool, so that needs two connections. Each of two
	// requests keeps its own until the other has one too.
	meeting := make(chan struct{})
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) {
		select {
		case meeting <- struct{}{}:
		case <-meeting:
		case <-time.After(sessionWatchDelay):
		}
	}})
	other := make(chan error)
	go func() { other <- b.pingAgent(ctx) }()
	err := b.pingAgent(ctx)
	return errors.Join(err, <-other)
}

// pingAgent returns nil if the agent accepts the connection of a renewal.
func (b *Backend) pingAgent(ctx context.Context) error {
	return b.call(ctx, b.renewalSlots, func(ctx context.Context) error {
		var leader string
		_, err := b.client.Raw().Query("/v1/status/leader", &leader, new(api.QueryOptions).WithContext(ctx))
		if status, ok := errors.AsType[api.StatusError](err); ok && status.Code != http.StatusTooManyRequests {
			return nil // a proxy may refuse this path, but the connection is open
		}
		return err
	})
}
