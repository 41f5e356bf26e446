package server_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/internal/dashboard"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/memlock"
)

var discard = slog.New(slog.DiscardHandler)

// stuckCaller neither sends the end of its body nor reads, until a deadline has
// passed or it is gone.
type stuckCaller struct {
	*httptest.ResponseRecorder
	node    *offline
	ctx     context.Context
	abort   context.CancelFunc
	timeout *time.Timer
}

func (c *stuckCaller) Read([]byte) (int, error) {
	<-c.ctx.Done()
	return 0, io.ErrClosedPipe
}

func (c *stuckCaller) Write([]byte) (int, error) {
	c.node.unread.Add(1)
	defer c.node.unread.Add(-1)
	return c.Read(nil)
}

func (c *stuckCaller) SetWriteDeadline(deadline time.Time) error {
	if c.timeout.Stop(); !deadline.IsZero() {
		c.timeout.Reset(time.Until(deadline))
	}
	return nil
}

// gatedStore holds acquisitions of the key "gated" until the test ends, and counts reads.
// It takes a second for each call on the key "slow", and counts those too.
type gatedStore struct {
	*memlock.Backend
	reads, slowCalls atomic.Int64
}

func (s *gatedStore) delay(key string) {
	if key == "slow" {
		s.slowCalls.Add(1)
		time.Sleep(time.Second)
	}
}

func (s *gatedStore) Extend(ctx context.Context, batch []driver.Renewal) {
	s.delay(batch[0].Lease.Key)
	s.Backend.Extend(ctx, batch)
}

func (s *gatedStore) Release(ctx context.Context, lease driver.Lease) error {
	s.delay(lease.Key)
	return s.Backend.Release(ctx, lease)
}

func (s *gatedStore) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	if req.Key == "gated" {
		<-ctx.Done()
	}
	s.delay(req.Key)
	return s.Backend.Acquire(ctx, req)
}

func (s *gatedStore) Inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	s.reads.Add(1)
	time.Sleep(time.Nanosecond) // lets other requests run
	return s.Backend.Inspect(ctx, key)
}

type snapshotCluster struct {
	dlmv1connect.UnimplementedClusterServiceHandler
}

func (snapshotCluster) Role() (string, bool, bool)  { return "id", true, true }
func (snapshotCluster) Classify(err error) error    { return err }
func (snapshotCluster) Ready(context.Context) error { return nil }

func (snapshotCluster) Snapshot(_ context.Context, _ *dlmv1.SnapshotRequest, stream *connect.ServerStream[dlmv1.SnapshotResponse]) error {
	return stream.Send(&dlmv1.SnapshotResponse{Data: []byte("state")})
}

// offline is a server without authentication and without connections, in fake time.
type offline struct {
	*server.Server
	t      *testing.T
	store  *gatedStore
	stuck  sync.WaitGroup
	unread atomic.Int64 // responses
}

func runOffline(t *testing.T, name string, limits server.Limits, test func(*offline)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, func(t *testing.T) {
			o := &offline{t: t, store: &gatedStore{Backend: daemontest.Memory(t, time.Hour)}}
			var err error
			o.Server, err = server.New(server.Config{
				Backend: o.store, Cluster: snapshotCluster{}, Auth: daemontest.Auth(t, ""), Limits: limits,
				Logger: discard, Audit: discard, Registry: prometheus.NewRegistry(),
			})
			must(t, err)
			o.MountDashboard(dashboard.Config{}, false)
			t.Cleanup(func() {
				o.stuck.Wait()
				must(t, o.Shutdown(context.Background()))
			})
			test(o)
		})
	})
}

// newCall returns a request for a path, or for a method of the API.
func newCall(ctx context.Context, method, body string) *http.Request {
	if strings.HasPrefix(method, "/") {
		return httptest.NewRequestWithContext(ctx, http.MethodGet, "http://localhost"+method, nil)
	}
	kind := "application/json"
	if strings.HasSuffix(method, "Listen") || strings.HasSuffix(method, "Snapshot") {
		kind, body = "application/connect+json", "\x00\x00\x00\x00"+string(rune(len(body)))+body
	}
	req := httptest.NewRequestWithContext(ctx, http.MethodPost, "http://localhost/dlm.v1."+method, strings.NewReader(body))
	req.Header.Set("Content-Type", kind)
	return req
}

// jam starts calls that read nothing. With an empty body they send nothing either.
func (o *offline) jam(calls int, method, body string) {
	for range calls {
		c := &stuckCaller{ResponseRecorder: httptest.NewRecorder(), node: o}
		//lint:ignore fatcontext each caller has its own
		c.ctx, c.abort = context.WithCancel(o.t.Context())
		c.timeout = time.AfterFunc(time.Hour, c.abort)
		req := newCall(c.ctx, method, body)
		if body == "" {
			req.Body = io.NopCloser(c)
		}
		o.stuck.Go(func() {
			defer func() {
				//lint:ignore errorlint package http compares the panic's value too
				if p := recover(); p != nil && p != http.ErrAbortHandler {
					panic(p)
				}
			}()
			o.Handler().ServeHTTP(c, req)
		})
	}
	time.Sleep(time.Millisecond)
}

func (o *offline) call(method, body string) reply {
	w := httptest.NewRecorder()
	o.Handler().ServeHTTP(w, newCall(o.t.Context(), method, body))
	return reply{w.Code, w.Body.String()}
}

// succeedAtOnce makes a call that must neither fail nor wait.
func (o *offline) succeedAtOnce(method, body string) {
	o.t.Helper()
	start := time.Now()
	r := o.call(method, body)
	if r.status != http.StatusOK || strings.Contains(r.body, `"reason"`) || time.Since(start) != 0 {
		o.t.Errorf("%s %s: status %d after %v: %.300s", method, body, r.status, time.Since(start), r.body)
	}
}

// hold acquires a key for the caller, and returns the lease in JSON.
func (o *offline) hold(key string) string {
	lease, err := o.store.Acquire(o.t.Context(), request(key, "o@anonymous"))
	must(o.t, err)
	return fmt.Sprintf(`{"key":%q,"owner":"o","token":%d,"ttl":"60s"}`, key, lease.Token)
}

func steps(list ...string) string { return `{"steps":[` + strings.Join(list, ",") + `]}` }

func acquireStep(key, owner string) string {
	return fmt.Sprintf(`{"acquire":{"key":%q,"owner":%q,"ttl":"60s","permits":1}}`, key, owner)
}

func TestStuckCallerCostsNoLock(t *testing.T) {
	t.Parallel()
	const batch, unknown = "DriverService/Batch", `{"key":"x","owner":"o","token":1,"ttl":"1s"}`
	for name, tc := range map[string]struct {
		method, body string
		acquisitions bool // they are what is jammed
		long         bool
	}{
		"unread List":    {method: "LockService/List", body: "{}"},
		"unread Extend":  {method: "LockService/Extend", body: unknown, long: true},
		"unread Batch":   {method: batch, body: steps(`{"extend":` + unknown + `}`)},
		"unread Check":   {method: "DriverService/Check", body: "{}", long: true},
		"unread page":    {method: "/ui/api/doctor", long: true},
		"unsent Get":     {method: "LockService/Get", long: true},
		"unsent Release": {method: "LockService/Release", long: true},
		"unsent Batch":   {method: batch},
		"slow store": {
			method: batch, acquisitions: true, body: steps(acquireStep("gated", "a"), acquireStep("gated", "b"), acquireStep("gated", "c")),
		},
	} {
		if tc.long && longtest.Pick(true, false) {
			continue
		}
		runOffline(t, name, server.DefaultLimits(), func(o *offline) {
			first, second := o.hold("first"), o.hold("second")
			o.jam(server.MaxRequests+1, tc.method, tc.body)
			o.succeedAtOnce("DriverService/Info", "{}")
			o.succeedAtOnce("LockService/Extend", first)
			o.succeedAtOnce("LockService/Release", strings.Replace(first, `,"ttl":"60s"`, "", 1))
			o.succeedAtOnce(batch, steps(`{"extend":`+second+`}`))
			o.succeedAtOnce(batch, steps(`{"release":`+second+`}`))
			if !tc.acquisitions {
				o.succeedAtOnce(batch, steps(acquireStep("second", "waiter")))
				return
			}
			r := o.call(batch, steps(acquireStep("free", "o"), `{"extend":`+o.hold("third")+`}`))
			r.want(o.t, http.StatusOK, "REASON_RATE_LIMITED", `"third"`)
		})
	}
}

func TestEachConnectionMayWaitForARenewal(t *testing.T) {
	t.Parallel()
	const connections, lease = 100, `{"key":"slow","owner":"x","token":1,"ttl":"1s"}`
	for method, body := range map[string]string{"DriverService/Batch": steps(`{"extend":` + lease + `}`), "LockService/Extend": lease} {
		runOffline(t, method, server.DefaultLimits(), func(o *offline) {
			o.AddConnections(connections)
			o.jam(server.MaxRequests+connections-1, method, body)
			o.succeedAtOnce("DriverService/Info", "{}")
			o.jam(1, method, body)
			o.call(method, body).want(o.t, http.StatusTooManyRequests, "1124 requests in progress")
		})
	}
}

func TestFloodOfSingleCallsWaitsItsTurn(t *testing.T) {
	for method, body := range map[string]string{
		"Extend":  `{"key":"slow","owner":"x","token":1,"ttl":"1s"}`,
		"Release": `{"key":"slow","owner":"x","token":1}`,
		"TryLock": `{"key":"slow","ttl":"60s"}`,
		"Acquire": `{"key":"slow","ttl":"60s","wait":"0s"}`,
	} {
		runOffline(t, method, server.Limits{MaxLocks: 1000, MaxWaiters: 1000}, func(o *offline) {
			lease := o.hold("k")
			o.jam(300, "LockService/"+method, body)
			o.succeedAtOnce("DriverService/Batch", steps(`{"extend":`+lease+`}`))
			for _, want := range []int64{128, 256, 300} {
				if got := o.store.slowCalls.Load(); got != want {
					o.t.Errorf("%d calls have reached the store, want %d", got, want)
				}
				time.Sleep(time.Second)
			}
		})
	}
}

func TestUnreadResponsesAreBoundedInBytes(t *testing.T) {
	t.Parallel()
	const holders = 500 // cost a tenth of the pool
	for _, tc := range []struct {
		method, body, want string
		atOnce             int64
		grace              time.Duration
	}{
		{"LockService/Get", `{"key":"k"}`, "499", 10, 2 * time.Second},
		{"LockService/List", "{}", "499", 10, 2 * time.Second},
		{"ClusterService/Snapshot", "{}", "c3RhdGU=", 1, 10 * time.Second},
		{"/metrics", "", "dlm_server_locks", 32, 2 * time.Second},
	} {
		runOffline(t, tc.method, server.DefaultLimits(), func(o *offline) {
			for i := range holders {
				req := request("k", strings.Repeat("x", 2000)+strconv.Itoa(i))
				req.Mode = driver.Shared
				_, err := o.store.Acquire(o.t.Context(), req)
				must(o.t, err)
			}
			start := time.Now()
			o.jam(int(tc.atOnce)+1, tc.method, tc.body)
			if unread := o.unread.Load(); unread != tc.atOnce {
				o.t.Errorf("%d responses are in memory, want %d", unread, tc.atOnce)
			}
			o.call("LockService/Get", `{"key":"small"}`).want(o.t, http.StatusOK)
			o.call(tc.method, tc.body).want(o.t, http.StatusOK, tc.want)
			if took := time.Since(start); took < tc.grace || took > 3*tc.grace {
				o.t.Errorf("a caller that reads waited %v for those with a grace of %v", took, tc.grace)
			}
		})
	}
}

func TestUnreadStreamEnds(t *testing.T) {
	runOffline(t, "Listen", server.DefaultLimits(), func(o *offline) {
		start := time.Now()
		o.jam(1, "DriverService/Listen", `{"manager":"m"}`)
		if o.stuck.Wait(); time.Since(start) != 30*time.Second {
			o.t.Errorf("the stream ended after %v", time.Since(start))
		}
	})
}

func TestClientAtItsQuotaReadsAKeyOnce(t *testing.T) {
	limits := server.DefaultLimits()
	limits.MaxLocks = 20
	runOffline(t, "readers", limits, func(o *offline) {
		for range limits.MaxLocks {
			o.succeedAtOnce("LockService/TryLock", `{"key":"k","ttl":"60s","mode":"MODE_SHARED"}`)
		}
		var calls sync.WaitGroup
		for range 50 {
			calls.Go(func() { o.call("LockService/TryLock", lockK).want(o.t, http.StatusTooManyRequests) })
		}
		if calls.Wait(); o.store.reads.Load() != 1 {
			o.t.Errorf("the key was read %d times", o.store.reads.Load())
		}
	})
}
