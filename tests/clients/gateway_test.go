package clients_test

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"sync"
	"sync/atomic"
)

// exchange is a call that a node has answered.
type exchange struct {
	method, authorization string
	status                int
	request               struct {
		Key, RequestID, Wait string
		Locks                []struct{ Key string }
	}
	response struct {
		Token int64 `json:",string"`
	}
}

func (e exchange) grants() bool {
	return (e.method == "TryLock" || e.method == "Acquire") && e.status == http.StatusOK
}

func (e exchange) extends() bool { return e.method == "Extend" && e.status == http.StatusOK }

func (e exchange) releases() bool { return e.method == "Release" && e.status == http.StatusOK }

// gateway is an HTTP proxy for each node. It records calls, and can throttle them or lose
// their responses. It also limits a page of List to one key.
type gateway struct {
	addrs     []string
	transport http.Transport
	// denyReleases passes releases on with the token of a client that may only read.
	denyReleases atomic.Bool

	mu            sync.Mutex
	lose          func(exchange) bool
	throttle      []string // methods
	seen, dropped []exchange
}

func (s *scene) startGateway() *gateway {
	g := &gateway{transport: http.Transport{MaxIdleConnsPerHost: 100}}
	s.Cleanup(g.transport.CloseIdleConnections)
	for _, node := range s.nodes {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if !g.forward(w, r, node.Addr()) {
				panic(http.ErrAbortHandler) // closes the connection
			}
		}))
		s.Cleanup(server.Close)
		g.addrs = append(g.addrs, server.Listener.Addr().String())
	}
	return g
}

// forward reports whether it has written a response.
func (g *gateway) forward(w http.ResponseWriter, r *http.Request, node string) bool {
	request, err := io.ReadAll(r.Body)
	if err != nil {
		return false
	}
	method := path.Base(r.URL.Path)
	if g.throttles(method) {
		w.Header().Set("Retry-After", "600")
		w.WriteHeader(http.StatusTooManyRequests)
		return true
	}
	if method == "Release" && g.denyReleases.Load() {
		r.Header.Set("Authorization", "Bearer "+readerToken)
	}
	if method == "List" {
		request = withLimitOfOne(request)
	}
	out := r.Clone(r.Context())
	out.ContentLength = int64(len(request))
	out.URL.Scheme, out.URL.Host, out.Body = "http", node, io.NopCloser(bytes.NewReader(request))
	out.Header.Del("Accept-Encoding")
	res, err := g.transport.RoundTrip(out)
	if err != nil {
		return false
	}
	defer res.Body.Close()
	response, err := io.ReadAll(res.Body)
	e := exchange{method: method, authorization: r.Header.Get("Authorization"), status: res.StatusCode}
	if err != nil || json.Unmarshal(request, &e.request) != nil || json.Unmarshal(response, &e.response) != nil || !g.admit(e) {
		return false
	}
	w.Header().Set("Content-Type", res.Header.Get("Content-Type"))
	w.WriteHeader(res.StatusCode)
	_, err = w.Write(response)
	return err == nil
}

func withLimitOfOne(request []byte) []byte {
	var fields map[string]json.RawMessage
	if json.Unmarshal(request, &fields) != nil {
		return request // the node refuses it
	}
	fields["limit"] = json.RawMessage("1")
	request, _ = json.Marshal(fields) // they are valid JSON
	return request
}

func (g *gateway) admit(e exchange) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.lose != nil && g.lose(e) {
		g.dropped = append(g.dropped, e)
		return false
	}
	g.seen = append(g.seen, e)
	return true
}

func (g *gateway) throttles(method string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	i := slices.Index(g.throttle, method)
	if i >= 0 {
		g.throttle = slices.Delete(g.throttle, i, i+1)
	}
	return i >= 0
}

// throttleFirst refuses the next call of each method for ten minutes. It returns the
// methods that were still to be refused.
func (g *gateway) throttleFirst(methods ...string) (left []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	left, g.throttle = g.throttle, methods
	return left
}

// loseAll loses the responses that match. The function is never called concurrently.
func (g *gateway) loseAll(match func(exchange) bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.lose = match
}

// loseFirst loses one response of each of the kinds.
func (g *gateway) loseFirst(kinds ...func(exchange) bool) {
	g.loseAll(func(e exchange) bool {
		before := len(kinds)
		kinds = slices.DeleteFunc(kinds, func(match func(exchange) bool) bool { return match(e) })
		return len(kinds) < before
	})
}

// take returns the calls since the last take, by whether their response was delivered.
func (g *gateway) take() (delivered, lost []exchange) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delivered, lost, g.seen, g.dropped = g.seen, g.dropped, nil, nil
	return delivered, lost
}

// takeLost requires that n responses were lost, and returns them.
func (s *scene) takeLost(g *gateway, n int) []exchange {
	s.Helper()
	_, lost := g.take()
	if len(lost) != n {
		s.Fatalf("the gateway lost %d responses, want %d: %+v", len(lost), n, lost)
	}
	return lost
}
