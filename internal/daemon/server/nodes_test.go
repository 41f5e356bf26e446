package server_test

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/encoding/protojson"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/rollback"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/memlock"
)

// The default liveness window, and what follows from it.
const (
	window      = 10 * time.Second
	callLength  = window / 4
	provisional = window / 4 * 3
)

// faultyStore can lose responses and refuse calls.
type faultyStore struct {
	*memlock.Backend
	loseAcquires, failExtends, failReleases atomic.Bool
	releases                                atomic.Int64
	afterAcquire                            func() // or nil
	rollsBack                               bool   // as Redis does without its replicas
}

func (s *faultyStore) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	lease, err := s.Backend.Acquire(ctx, req)
	if s.afterAcquire != nil {
		s.afterAcquire()
	}
	if s.rollsBack && !rollback.Forbidden(ctx) {
		_ = s.Backend.Release(ctx, driver.Lease{Key: req.Key, Owner: req.Owner})
	}
	if s.loseAcquires.Load() || s.rollsBack {
		return driver.Lease{}, io.ErrUnexpectedEOF
	}
	return lease, err
}

func (s *faultyStore) Extend(ctx context.Context, batch []driver.Renewal) {
	if !s.failExtends.Load() {
		s.Backend.Extend(context.WithoutCancel(ctx), batch)
		return
	}
	for i := range batch {
		batch[i].Err = driver.ErrNotApplied
	}
}

func (s *faultyStore) Release(ctx context.Context, lease driver.Lease) error {
	if s.releases.Add(1); s.failReleases.Load() {
		return driver.ErrNotApplied
	}
	return s.Backend.Release(ctx, lease)
}

// node is a server in virtual time, as one client calls it.
type node struct {
	*server.Server
	t     *testing.T
	store *faultyStore
	token string
}

// onTwoNodes runs a test in virtual time, with two servers on one store. They have the
// clients "me", with the settings, and "other".
func onTwoNodes(t *testing.T, name string, test func(t *testing.T, a, b node), settings ...string) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		file := daemontest.File(t, client("me", settings...)+client("other"))
		synctest.Test(t, func(t *testing.T) {
			shared, discard := memlock.NewStore(), slog.New(slog.DiscardHandler)
			var nodes [2]node
			for i := range nodes {
				backend, err := memlock.New(shared, nil)
				must(t, err)
				store := &faultyStore{Backend: backend}
				srv, err := server.New(server.Config{
					Backend: store, Auth: daemontest.Auth(t, file), Limits: server.DefaultLimits(),
					Logger: discard, Audit: discard, Registry: prometheus.NewRegistry(),
				})
				must(t, err)
				defer func() { must(t, srv.Shutdown(t.Context())) }()
				nodes[i] = node{srv, t, store, "me"}
			}
			synctest.Wait()
			test(t, nodes[0], nodes[1])
		})
	})
}

func (n node) as(token string) node {
	n.token = token
	return n
}

func (n node) send(ctx context.Context, method, path, body string) reply {
	req := httptest.NewRequestWithContext(ctx, method, "http://localhost"+path, strings.NewReader(body))
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Authorization", "Bearer "+n.token)
	res := httptest.NewRecorder()
	n.Handler().ServeHTTP(res, req)
	return reply{res.Code, strings.NewReplacer(`, "`, `,"`, `, {`, `,{`).Replace(res.Body.String())} // protojson varies these spaces
}

func (n node) post(method, body string) reply { return <-n.begin(n.t.Context(), method, body) }

// begin returns once the call has ended or waits.
func (n node) begin(ctx context.Context, method, body string) <-chan reply {
	done := make(chan reply, 1)
	go func() { done <- n.send(ctx, http.MethodPost, "/dlm.v1.LockService/"+method, body) }()
	synctest.Wait()
	return done
}

func (n node) wantMetrics(lines ...string) {
	n.t.Helper()
	for _, line := range lines {
		n.send(n.t.Context(), http.MethodGet, "/metrics", "").want(n.t, 200, "\n"+line+"\n")
	}
}

// hold takes "k" for an hour as another client, and returns what releases it.
func (n node) hold() (release func()) {
	n.t.Helper()
	lock := n.as("other").post("TryLock", `{"key":"k","ttl":"3600s"}`).lock(n.t)
	return func() { n.as("other").post("Release", handle(lock)).want(n.t, 200) }
}

func (n node) inspect() driver.KeyInfo {
	info, err := n.store.Inspect(n.t.Context(), "k")
	must(n.t, err)
	return info
}

// wantHeldFor checks the time that the only holder of "k" has left. Zero means no holder.
func (n node) wantHeldFor(want time.Duration) {
	n.t.Helper()
	holders := append(n.inspect().Holders, driver.HolderInfo{})
	if got := holders[0].Remaining; got != want || len(holders) > 2 {
		n.t.Errorf("the key is held for %v, want %v: %+v", got, want, holders)
	}
}

func (n node) wantWaiters(want int) {
	n.t.Helper()
	if got := n.inspect().Waiters; len(got) != want {
		n.t.Errorf("the waiters are %+v, want %d", got, want)
	}
}

// object returns a JSON object. Its fields are pairs of a name and a string.
func object(fields ...string) string {
	m := make(map[string]string)
	for i := 0; i < len(fields); i += 2 {
		m[fields[i]] = fields[i+1]
	}
	data, _ := json.Marshal(m)
	return string(data)
}

func requestID(name string) string { return name + "-0123456789abcdef" }

// withID asks for "k" for a minute, unless the fields say otherwise.
func withID(name string, fields ...string) string {
	return object(append([]string{"key", "k", "ttl", "60s", "requestId", requestID(name)}, fields...)...)
}

func withdrawal(name string, fields ...string) string {
	return object(append([]string{"key", "k", "requestId", requestID(name)}, fields...)...)
}

func handle(lock *dlmv1.AcquireResponse, fields ...string) string {
	return object(append([]string{"key", lock.Key, "owner", lock.Owner, "token", fmt.Sprint(lock.Token)}, fields...)...)
}

// detail reads an error as a client without protobuf does.
func (r reply) detail(t *testing.T, status int) *dlmv1.Error {
	t.Helper()
	var body struct {
		Details []struct {
			Type  string
			Debug json.RawMessage
		}
	}
	must(t, json.Unmarshal([]byte(r.want(t, status).body), &body))
	if len(body.Details) != 1 || body.Details[0].Type != "dlm.v1.Error" {
		t.Fatalf("no error detail in %s", r.body)
	}
	var detail dlmv1.Error
	must(t, protojson.Unmarshal(body.Details[0].Debug, &detail))
	return &detail
}

func equal[T cmp.Ordered | bool](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s is %v, want %v", what, got, want)
	}
}
