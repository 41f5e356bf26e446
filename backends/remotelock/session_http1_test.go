package remotelock

import (
	"context"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
)

// http1Proxy is in front of a new daemon. It never responds to the requests that
// stall selects.
func http1Proxy(t *testing.T, stall func(path string) bool) (addr string) {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: daemontest.Start(t, server.Config{}).Addr})
	proxy.Transport, proxy.ErrorLog = &http.Transport{DisableKeepAlives: true}, log.New(io.Discard, "", 0)
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !stall(r.URL.Path) {
			proxy.ServeHTTP(w, r)
			return
		}
		_, _ = io.Copy(io.Discard, r.Body) // only then is a closed connection noticed
		<-r.Context().Done()
	}))
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

func TestDirectClientHasOneConnection(t *testing.T) {
	var dials atomic.Int64
	b := open(t, Options{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		dials.Add(1)
		return new(net.Dialer).DialContext(ctx, network, addr)
	}}, daemontest.Start(t, server.Config{}).Addr)
	_, err := b.Acquire(t.Context(), request)
	if must(t, err); dials.Load() != 1 {
		t.Errorf("%d connections", dials.Load())
	}
}

func TestRenewalsPassStalledCallsOverHTTP1(t *testing.T) {
	var stalled, batches atomic.Int64
	b := open(t, Options{Path: "dlm"}, http1Proxy(t, func(path string) bool {
		stall := strings.HasSuffix(path, "/List")
		if strings.HasSuffix(path, "/Batch") {
			n := batches.Add(1)
			stall = n != 1 && n != 2+maxConnsPerLane // the acquisition and the renewal
		}
		return stall && stalled.Add(1) > 0
	}))
	lease, err := b.Acquire(t.Context(), request)
	must(t, err)
	var callers sync.WaitGroup
	for range maxConnsPerLane + 1 {
		for _, call := range []func() error{
			func() error { return b.Downgrade(t.Context(), lease) },
			func() error { _, err := b.List(t.Context(), "", "", 1); return err },
		} {
			callers.Go(func() {
				if err := call(); !errors.Is(err, driver.ErrClosed) {
					t.Errorf("a stalled call returned %v", err)
				}
			})
		}
	}
	daemontest.Eventually(t, "both lanes to fill", func() bool { return stalled.Load() >= 2*maxConnsPerLane })
	batch := []driver.Renewal{{Lease: lease}}
	b.Extend(t.Context(), batch)
	if must(t, batch[0].Err); stalled.Load() != 2*maxConnsPerLane {
		t.Errorf("%d calls reached the proxy", stalled.Load())
	}
	b.Close()
	callers.Wait()
}

func TestGreetingPassesAFrozenUpstream(t *testing.T) {
	var requests atomic.Int64
	opts, err := new(Options).withDefaults()
	must(t, err)
	addr := http1Proxy(t, func(path string) bool { return strings.HasSuffix(path, "/Info") && requests.Add(1) == 1 })
	ctx, cancel := context.WithTimeout(t.Context(), daemontest.Patience)
	defer cancel()
	n, err := dial(ctx, target{addr, "localhost"}, &opts)
	must(t, err)
	n.conn.Close()
}

func TestDeadlineHoldsOnEveryKnownProcess(t *testing.T) {
	b := open(t, Options{}, daemontest.Start(t, server.Config{}).Addr)
	n := b.nodes.node
	// For the daemon the request is an hour late, and another process has responded since.
	var earlier clocks
	earlier.observe(&dlmv1.NodeTime{Process: n.info.Now.Process, Uptime: durationpb.New(-time.Hour)})
	n.clocks.samples = nil
	n.clocks.observe(&dlmv1.NodeTime{Process: 2})
	n.clocks.inherit(&earlier)
	_, err := b.ForceRelease(t.Context(), "k", 0)
	daemontest.WantError(t, err, apiconv.ErrUnavailable, "expired")
	results, err := b.newRequest(nil, []*dlmv1.Step{{Op: &dlmv1.Step_Acquire{Acquire: apiconv.EncodeRequest(request)}}}).run(n)
	must(t, err)
	daemontest.WantError(t, apiconv.DecodeError(results[0].Error), ErrRateLimited, "expired")
}
