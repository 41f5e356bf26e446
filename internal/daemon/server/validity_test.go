package server_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/memlock"
)

// responseDelay makes a time counted from the request differ from one counted from the response.
const responseDelay = 300 * time.Millisecond

// slowStore applies each call at once, and delays the response.
type slowStore struct{ *memlock.Backend }

func (s slowStore) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	defer time.Sleep(responseDelay)
	return s.Backend.Acquire(ctx, req)
}

func (s slowStore) Extend(ctx context.Context, batch []driver.Renewal) {
	defer time.Sleep(responseDelay)
	s.Backend.Extend(ctx, batch)
}

// inBubble runs a test in virtual time. Its post calls LockService without a connection.
func inBubble(t *testing.T, test func(t *testing.T, store *memlock.Backend, post func(method, body string) reply)) {
	synctest.Test(t, func(t *testing.T) {
		store, discard := daemontest.Memory(t, time.Hour), slog.New(slog.DiscardHandler)
		srv, err := server.New(server.Config{
			Backend: slowStore{store}, Auth: daemontest.Auth(t, ""), Limits: server.DefaultLimits(),
			Logger: discard, Audit: discard, Registry: prometheus.NewRegistry(),
		})
		must(t, err)
		defer func() { must(t, srv.Shutdown(t.Context())) }()
		synctest.Wait()
		test(t, store, func(method, body string) reply {
			req := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "http://localhost/dlm.v1.LockService/"+method, strings.NewReader(body))
			req.Header.Set("Content-Type", "application/json")
			res := httptest.NewRecorder()
			srv.Handler().ServeHTTP(res, req)
			return reply{res.Code, res.Body.String()}
		})
	})
}

func (r reply) wantValidFor(t *testing.T, want time.Duration) {
	t.Helper()
	if got := r.lock(t).ValidFor.AsDuration(); got != want {
		t.Errorf("valid for %v, want %v", got, want)
	}
}

func TestValidityCountsFromTheRequest(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *memlock.Backend, post func(string, string) reply) {
		granted := post("TryLock", lockK)
		granted.wantValidFor(t, 59399*time.Millisecond)
		lock := granted.lock(t)
		post("Extend", fmt.Sprintf(`{"key":"k","owner":%q,"token":%d,"ttl":"10s"}`, lock.Owner, lock.Token)).
			wantValidFor(t, 9899*time.Millisecond)
	})
}

func TestValidityIncludesTheWaitAndEndsBeforeTheLease(t *testing.T) {
	inBubble(t, func(t *testing.T, store *memlock.Backend, post func(string, string) reply) {
		holder, err := store.Acquire(t.Context(), request("k", "a"))
		must(t, err)
		sent, waiter := time.Now(), make(chan reply)
		go func() { waiter <- post("Acquire", lockK) }()
		synctest.Wait()
		post("Acquire", `{"key":"k","ttl":"1s","wait":"0.2s"}`).want(t, 409, "position")
		time.Sleep(time.Until(sent.Add(time.Second))) // before the waiter's next poll
		must(t, store.Release(t.Context(), holder))
		(<-waiter).wantValidFor(t, 60389*time.Millisecond)

		info, err := store.Inspect(t.Context(), "k")
		must(t, err)
		if end := time.Since(sent) + info.Holders[0].Remaining; end != 61*time.Second {
			t.Errorf("the lease ends %v after the request, want 1m1s", end)
		}
		if len(info.Waiters) != 0 {
			t.Errorf("the call that timed out left %+v", info.Waiters)
		}
	})
}

func TestServerDoesNotRenew(t *testing.T) {
	inBubble(t, func(t *testing.T, store *memlock.Backend, post func(string, string) reply) {
		post("TryLock", lockK).want(t, 200)
		time.Sleep(time.Minute - responseDelay - time.Nanosecond)
		_, err := store.Acquire(t.Context(), request("k", "b"))
		wantError(t, err, driver.ErrHeld)
		time.Sleep(time.Nanosecond)
		_, err = store.Acquire(t.Context(), request("k", "b"))
		must(t, err)
	})
}
