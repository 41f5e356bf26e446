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

	"github.com/go-dlm/dlm"
)

// Open returns a backend with a client of its own, which is closed with it. It
// sends no request.
func Open(cfg *Config, opts *Options) (*Backend, error) {
	if cfg == nil {
		cfg = &Config{}
	}
	if err := cfg.Validate(opts); err != nil {
		return nil, err
	}
	dial := cfg.Dial
	if dial == nil {
		dial = (&net.Dialer{Timeout: dialTimeout, KeepAlive: 15 * time.Second}).DialContext
	}
	transport := &http.Transport{
		DialContext:         dial,
		TLSHandshakeTimeout: dialTimeout,
		MaxIdleConnsPerHost: maxCalls + maxRenewals,
		IdleConnTimeout:     idleConnTimeout,
	}
	scheme := "http"
	if cfg.TLS != nil {
		scheme = "https"
		transport.TLSClientConfig = cfg.TLS.Clone()
	}
	client, err := api.NewClient(&api.Config{
		Address: cfg.Addresses[0], Scheme: scheme, Token: cfg.Token, Datacenter: cfg.Datacenter,
		HttpClient: &http.Client{
			Transport: &failover{transport: transport, hosts: slices.Clone(cfg.Addresses)},
			// A redirect would send the token to another host.
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
	})
	if err != nil {
		return nil, pkg.Invalidf("%v", err)
	}
	b, err := New(client, opts)
	if err != nil {
		return nil, err
	}
	b.closeClient = transport.CloseIdleConnections
	return b, nil
}

// OpenLockManager returns a manager with a client of its own, which is closed with
// it. A nil lockConfig or nil opts mean the defaults.
func OpenLockManager(cfg *Config, lockConfig *dlm.LockConfig, opts *Options) (*dlm.Manager, error) {
	b, err := Open(cfg, opts)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(b, lockConfig)
}

const dialTimeout = 3 * time.Second

// idleConnTimeout is short because all processes of a host share the agent's
// connection limit. A backend that only waits keeps just its blocking query open.
const idleConnTimeout = time.Second

// failover sends requests to one of several agents, until that fails. A request that
// was not sent goes to the next agent at once. Any other is never repeated.
type failover struct {
	transport *http.Transport
	hosts     []string

	current atomic.Int64 // index into hosts
}

// RoundTrip implements [http.RoundTripper].
func (t *failover) RoundTrip(req *http.Request) (*http.Response, error) {
	var errs []error
	for range t.hosts {
		n := t.current.Load()
		host := t.hosts[n]
		one := req.Clone(req.Context())
		one.URL.Host, one.Host = host, host
		if req.Body != nil && req.GetBody != nil {
			body, err := req.GetBody()
			if err != nil {
				return nil, err
			}
			one.Body = body
		}
		resp, err := t.transport.RoundTrip(one)
		switch {
		case err == nil && (resp.StatusCode < http.StatusInternalServerError || reportsMissingNode(resp)):
			return resp, nil
		case err == nil:
			t.next(n)
			return resp, nil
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

// notSent says whether there was no connection to send a request on.
func notSent(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial" || strings.Contains(err.Error(), "TLS handshake timeout")
}

// next moves on from an agent, unless another request already has.
func (t *failover) next(from int64) { t.current.CompareAndSwap(from, (from+1)%int64(len(t.hosts))) }
