package kubelock

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/httpstall"
	"github.com/go-dlm/dlm/internal/backend/intent"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// maxResponse is above the size of a full page of the largest Leases.
const maxResponse = 256 << 20

// No request is sent while maxHanging others have outlasted their contexts by hangTime.
const (
	maxHanging = 4
	hangTime   = time.Second
)

// client sends requests to an API server.
type client struct {
	http      http.Client
	server    string
	namespace string // for messages
	stalls    httpstall.Detector
	hanging   atomic.Int32
	conns     connections
	// A server refuses lists and watches while it fills its cache, as after a restart, and
	// asks for a pause of up to 30s. It serves single Leases meanwhile, so that pause is
	// kept apart.
	throttle, listThrottle throttle
}

type request struct {
	method, path string
	body         any // encoded as JSON, unless it is nil
}

// lists reports whether the request is a list or a watch, the only reads with a query.
func (r request) lists() bool { return r.method == http.MethodGet && strings.Contains(r.path, "?") }

// object is a response that states its kind.
type object interface{ kind() string }

func newClient(httpClient *http.Client, server, namespace string) (*client, error) {
	u, err := url.Parse(server)
	switch {
	case httpClient == nil:
		return nil, pkg.Invalidf("client is nil")
	case err != nil, u.Scheme != "https" && u.Scheme != "http", u.Host == "", u.User != nil, strings.ContainsAny(server, "?#"):
		return nil, pkg.Invalidf("the server's URL must have the form https://HOST[:PORT][/PATH]")
	}
	c := &client{http: *httpClient, server: strings.TrimRight(server, "/"), namespace: namespace}
	// A redirect would repeat a write, and send the credentials to another host.
	c.http.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return c, nil
}

// call decodes a successful response, which must have one of the kinds. It returns
// the header of any response.
func (c *client) call(ctx context.Context, req request, result object, kinds ...string) (http.Header, error) {
	resp, err := c.send(ctx, req)
	// Another request's timeout can close a shared connection. Only a read is safe to repeat.
	if req.method == http.MethodGet && errors.As(err, new(*driver.UnreachableError)) {
		resp, err = c.send(ctx, req)
	}
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode/100 != 2 {
		return resp.Header, c.rejection(ctx, resp)
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	if err != nil {
		return resp.Header, transportError(ctx, err)
	}
	if json.Unmarshal(body, result) != nil || !slices.Contains(kinds, result.kind()) {
		return resp.Header, proxyError(resp.StatusCode, string(body))
	}
	return resp.Header, nil
}

// awaitPauses returns nil when a request may be sent.
func (c *client) awaitPauses(ctx context.Context, lists bool) error {
	if err := c.throttle.wait(ctx); err != nil || !lists {
		return err
	}
	return c.listThrottle.wait(ctx)
}

// send sends a request once. net/http repeats a write only if the server cannot have processed it.
func (c *client) send(ctx context.Context, r request) (*http.Response, error) {
	throttle := &c.throttle
	if r.lists() {
		throttle = &c.listThrottle
	}
	err := c.awaitPauses(ctx, r.lists())
	if err != nil {
		return nil, storeerr.NotApplied(err)
	}
	if c.hanging.Load() >= maxHanging {
		return nil, storeerr.NotApplied(errTransportHangs)
	}
	var body []byte
	if r.body != nil {
		if body, err = json.Marshal(r.body); err != nil {
			return nil, storeerr.NotApplied(err)
		}
	}
	purpose, _ := intent.Of(ctx)
	repeated := !purpose.Repeats.IsZero()
	if repeated {
		ctx = c.avoidSilentConnections(ctx, purpose.Repeats)
	}
	traced, trace := c.stalls.Trace(ctx)
	trace.Time() // a watch, too, gets its header at once
	req, err := http.NewRequestWithContext(traced, r.method, c.server+r.path, bytes.NewReader(body))
	if err != nil {
		return nil, storeerr.NotApplied(err)
	}
	req.Header.Set("Accept", "application/json")
	req.Header.Set("Content-Type", "application/json")
	resp, err := c.do(req)
	if err != nil {
		// A repeat is cancelled when the first request is answered, which shows no fault.
		if !repeated || !errors.Is(contextError(ctx), context.Canceled) {
			trace.Abandon()
		}
		return nil, transportError(ctx, err)
	}
	c.conns.observe(resp)
	throttle.observe(resp)
	return resp, nil
}

// do returns when the request's context ends. client-go's transport does not while
// it waits for a credential plugin.
func (c *client) do(req *http.Request) (*http.Response, error) {
	type result struct {
		resp *http.Response
		err  error
	}
	ctx, done, returned := req.Context(), make(chan result), make(chan struct{})
	go func() {
		defer close(returned)
		resp, err := c.http.Do(req)
		select {
		case done <- result{resp, err}:
		case <-ctx.Done():
			if err == nil {
				resp.Body.Close()
			}
		}
	}()
	select {
	case r := <-done:
		return r.resp, r.err
	case <-ctx.Done():
		go c.countIfHanging(returned)
		return nil, ctx.Err()
	}
}

func (c *client) countIfHanging(returned <-chan struct{}) {
	select {
	case <-returned:
	case <-time.After(hangTime):
		c.hanging.Add(1)
		<-returned
		c.hanging.Add(-1)
	}
}

// serverTime returns the API server's time of a response, or zero. The API server sends
// Audit-Id, and neither Server nor Via. A proxy that adds those may send its own Date.
func serverTime(header http.Header) time.Time {
	now, err := http.ParseTime(header.Get("Date"))
	if err != nil || header.Get("Audit-Id") == "" || header.Get("Server") != "" || header.Get("Via") != "" {
		return time.Time{}
	}
	return now
}
