package consullock

import (
	"context"
	"errors"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/internal/backend/httpreply"
)

const (
	// dialTimeout and handshakeTimeout end no renewal that has a connection, and a holder
	// keeps one open; see open_reserve.go.
	dialTimeout = 3 * time.Second
	// handshakeTimeout is longer, because a slow agent delays the handshake but not the dial.
	handshakeTimeout = 4 * time.Second
	// maxSilence is how long a request waits for an agent before later ones go to the next.
	// It ends before the creation of a session is repeated. Renewals and releases have less time.
	maxSilence       = 4 * time.Second
	maxUrgentSilence = time.Second
)

// idleConnTimeout is short because all processes of a host share the agent's
// connection limit. A backend that only waits keeps just its blocking query open.
const idleConnTimeout = time.Second

// failover sends requests to one of several agents, until that fails. A request that
// was not sent goes to the next agent at once. Any other never does.
type failover struct {
	transport *http.Transport
	reserve   *reserve
	hosts     []string
	token     func() string // replaces the client's token unless it returns ""

	current  atomic.Int64 // index into hosts
	compared atomic.Int64 // current when the agents were last compared, or -1
}

func newFailover(cfg *Config) *failover {
	dial := cfg.Dial
	if dial == nil {
		dial = (&net.Dialer{Timeout: dialTimeout, KeepAlive: 15 * time.Second}).DialContext
	}
	t := &failover{hosts: slices.Clone(cfg.Addresses), token: tokenSource(cfg), transport: &http.Transport{
		DialContext:         dial,
		DialTLSContext:      withTLS(dial, cfg),
		MaxIdleConnsPerHost: maxCalls + maxUrgent + maxRenewals,
		IdleConnTimeout:     idleConnTimeout,
	}}
	t.reserve = newReserve(t.transport)
	t.compared.Store(-1)
	return t
}

func (t *failover) closeIdle() {
	t.transport.CloseIdleConnections()
	t.reserve.transport.CloseIdleConnections()
}

// send sends a request to an agent. A slow request stays open, so no timeout would move on
// from a silent agent. A timer does that for the request's repetition.
func (t *failover) send(req *http.Request, agent int64) (*http.Response, error) {
	ctx := req.Context()
	silence := maxSilence
	if deadline, ok := ctx.Deadline(); ok && ctx.Value(urgentKey{}) != nil {
		silence = min(maxUrgentSilence, time.Until(deadline)/8)
	}
	if blocking := req.URL.Query().Has("index"); blocking {
		return t.transport.RoundTrip(req)
	}
	defer time.AfterFunc(silence, func() { t.next(agent) }).Stop()
	return t.reserve.roundTrip(req, t.transport)
}

// addressed returns a copy of a request for one agent, with the current token.
func (t *failover) addressed(req *http.Request, host string) *http.Request {
	one := req.Clone(req.Context())
	one.URL.Host, one.Host = host, host
	if token := t.token(); token != "" {
		one.Header.Set("X-Consul-Token", token)
	}
	return one
}

// RoundTrip implements [http.RoundTripper].
func (t *failover) RoundTrip(req *http.Request) (*http.Response, error) {
	if host, ok := req.Context().Value(agentKey{}).(string); ok {
		return t.transport.RoundTrip(t.addressed(req, host))
	}
	var errs []error
	for range t.hosts {
		n := t.current.Load()
		one := t.addressed(req, t.hosts[n])
		if req.Body != nil && req.GetBody != nil {
			body, err := req.GetBody()
			if err != nil {
				return nil, err
			}
			one.Body = body
		}
		resp, err := t.send(one, n)
		switch {
		case err == nil && hasResult(resp):
			return resp, nil
		case err == nil:
			return nil, t.statusError(resp, n)
		case !errors.Is(req.Context().Err(), context.Canceled):
			t.next(n)
		}
		errs = append(errs, err)
		if !notSent(err) || req.Context().Err() != nil {
			break
		}
	}
	if req.Body != nil {
		req.Body.Close()
	}
	return nil, errs[len(errs)-1]
}

// hasResult reports whether a response has the form of one of Consul's results.
func hasResult(resp *http.Response) bool {
	contentType := resp.Header.Get("Content-Type")
	switch resp.StatusCode {
	case http.StatusOK:
		return resp.ContentLength != 0 && !strings.HasPrefix(contentType, "text/html")
	case http.StatusNotFound:
		return resp.Header.Get("X-Consul-Index") != ""
	case http.StatusConflict:
		return strings.HasPrefix(contentType, "application/json")
	}
	return false
}

// statusError keeps the status and the body, which some of the client's methods
// drop. It moves on from the agent, unless that is healthy and rejected the request.
func (t *failover) statusError(resp *http.Response, agent int64) error {
	err := api.StatusError{Code: resp.StatusCode, Body: httpreply.Body(resp)}
	rejected := err.Code < http.StatusInternalServerError && resp.Header.Get("X-Consul-Default-Acl-Policy") != ""
	if !rejected && !strings.Contains(err.Body, missingNode) {
		t.next(agent)
	}
	return err
}

// notSent says whether there was no connection to send a request on.
func notSent(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial" || errors.Is(err, errHandshakeTimeout)
}

// next moves on from an agent, unless another request already has.
func (t *failover) next(from int64) { t.current.CompareAndSwap(from, (from+1)%int64(len(t.hosts))) }
