package server_test

import (
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"

	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon/access"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
)

func TestTTLBoundsAndRate(t *testing.T) {
	f := start(t, server.Config{}, client("a", "min-ttl: 1s", "max-ttl: 1m", "rate: 0.001", "burst: 2"), client("b"))
	a := f.connect("a")
	f.post("TryLock", `{"key":"k","ttl":"0.9s"}`, as("a")...).want(t, 400, "between 1s and 1m0s")
	lease := f.grant(a, request("k", "1"))
	f.refuse(a, request("k", "2"), driver.ErrHeld)
	f.refuse(a, request("k", "3"), remotelock.ErrRateLimited, "retry after")
	f.post("List", "{}", as("a")...).want(t, 429)
	f.post("List", "{}", as("b")...).want(t, 200)

	f.refuse(a, request("k", "2"), driver.ErrHeld)
	must(t, f.extend(a, lease))
	lease.TTL++
	wantError(t, f.extend(a, lease), driver.ErrInvalid, "max-ttl")
	must(t, a.Release(t.Context(), lease))
}

func TestQuotas(t *testing.T) {
	limits := server.DefaultLimits()
	limits.MaxLocks, limits.MaxWaiters = 4, 2
	f := start(t, server.Config{Limits: limits}, client("a", "max-locks: 2", "max-waiters: 1", "max-streams: 1"), client("b"))
	a, b := f.connect("a"), f.connect("b")
	lease := f.grant(a, request("k", "1"))
	f.enqueue(t.Context(), as("a")...)
	f.post("Acquire", lockK, as("a")...).want(t, 429, "(max-waiters)")
	f.refuse(a, request("k", "2"), remotelock.ErrQuotaExceeded, "(max-waiters)")
	wantError(t, a.Release(t.Context(), driver.Lease{Key: "k", Owner: "1", Token: 99}), driver.ErrLost)
	f.post("TryLock", lockK, as("a")...).want(t, 429, "(max-locks)")
	f.listen(a)
	wantError(t, a.Listen(t.Context(), "second", nil), remotelock.ErrQuotaExceeded, "(max-streams)")

	f.grant(b, request("b", "1"))
	f.refuse(b, request("k", "2"), driver.ErrHeld)
	f.refuse(b, request("k", "3"), remotelock.ErrQuotaExceeded, "(total-max-waiters)")
	f.post("TryLock", lockK, as("b")...).want(t, 429, "(total-max-locks)")
	must(t, a.Release(t.Context(), lease))
	f.post("TryLock", `{"key":"free","ttl":"1s"}`, as("a")...).want(t, 200)
}

func TestFreeKeyIsGrantedAtMaxWaiters(t *testing.T) {
	total := server.DefaultLimits()
	total.MaxWaiters = 1
	for name, f := range map[string]*fixture{
		"(max-waiters)":       start(t, server.Config{}, client("a", "max-waiters: 1")),
		"(total-max-waiters)": start(t, server.Config{Limits: total}, client("a")),
	} {
		a := f.connect("a")
		f.grant(a, request("k", "1"))
		f.enqueue(t.Context(), as("a")...)
		f.grant(a, request("free", "2"))
		f.post("Acquire", `{"key":"no id","ttl":"30s"}`, as("a")...).want(t, 200)
		f.post("Acquire", `{"key":"with id","ttl":"30s","requestId":"0123456789abcdef"}`, as("a")...).want(t, 200)
		f.refuse(a, request("k", "3"), remotelock.ErrQuotaExceeded, name)
		f.post("Acquire", lockK, as("a")...).want(t, 429, name)
		daemontest.AwaitWaiters(t, a, "k", 1)
	}
}

func TestConnectionLimit(t *testing.T) {
	limits := server.DefaultLimits()
	limits.MaxConnections = 1
	f := start(t, server.Config{Limits: limits})
	first := f.connect("")
	f.get("/healthz").want(t, 0)
	f.grant(first, request("k", "o"))
	must(t, first.Close())
	daemontest.Eventually(t, "a free connection", func() bool { return f.get("/healthz").status == 200 })
}

func TestRequestLimit(t *testing.T) {
	f := start(t, server.Config{}, client("a"), client("b"))
	entered := make(chan struct{})
	f.Handle("/slow", access.Read, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		entered <- struct{}{}
		<-r.Context().Done()
	}))
	for range server.MaxRequests {
		req := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/slow", nil)
		req.Header.Set("Authorization", "Bearer a")
		go f.Handler().ServeHTTP(httptest.NewRecorder(), req)
		<-entered
	}
	f.post("TryLock", lockK, as("a")...).want(t, 429, "1024 requests in progress")
	f.post("TryLock", lockK, as("b")...).want(t, 200)
}

func TestReleaseThroughAnotherNodeFreesQuota(t *testing.T) {
	f := start(t, server.Config{}, client("a", "max-locks: 2"))
	other := &fixture{t: t, Server: daemontest.Start(t, server.Config{Backend: f.store, Auth: f.auth})}
	here, there := f.connect("a"), other.connect("a")
	f.grant(here, request("kept", "o"))
	for i := range 5 {
		must(t, there.Release(t.Context(), f.grant(here, request("k", strconv.Itoa(i)))))
	}
	f.grant(here, request("second", "o"))
	f.refuse(here, request("third", "o"), remotelock.ErrQuotaExceeded)
}
