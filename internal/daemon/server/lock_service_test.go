package server_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
)

func TestLockLifecycle(t *testing.T) {
	f := start(t, server.Config{})
	lock := f.post("TryLock", `{"key":"k","ttl":"30s","label":"job"}`).want(t, 200, `"owner":"job/`, `"token":"1"`).lock(t)
	ours := fmt.Sprintf(`{"key":"k","owner":%q,"token":1`, lock.Owner)
	f.post("TryLock", lockK).want(t, 409, `"code":"aborted"`, "REASON_HELD", `"holder":"`+lock.Owner+`"`, `"remaining"`)
	f.post("Extend", ours+`,"ttl":"100s"}`).want(t, 200, `"validFor":"98.999s"`)
	f.post("Get", `{"key":"k"}`).want(t, 200, `"owner":"`+lock.Owner+`"`, `"ttl":"100s"`, `"waiters":[]`)
	f.post("List", `{"limit":1}`).want(t, 200, `"nextAfter":"k"`)
	f.post("List", `{"after":"k"}`).want(t, 200, `"locks":[]`)
	f.post("Release", ours+"}").want(t, 200)
	f.post("Release", ours+"}").want(t, 400, "failed_precondition", "REASON_LOST")
	f.post("Extend", ours+`,"ttl":"1s"}`).want(t, 400, "REASON_LOST")
	f.get("/metrics").want(t, 200, `dlm_server_operations_total{op="acquire",result="held"} 1`, "dlm_server_locks 0")
}

func TestSharedModeAndPermits(t *testing.T) {
	f := start(t, server.Config{})
	for range 2 {
		f.post("TryLock", `{"key":"k","ttl":"60s","mode":"MODE_SHARED"}`).want(t, 200)
		f.post("TryLock", `{"key":"s","ttl":"60s","permits":2}`).want(t, 200)
	}
	f.post("TryLock", lockK).want(t, 409)
	f.post("TryLock", `{"key":"s","ttl":"60s","permits":2}`).want(t, 409)
	f.post("TryLock", `{"key":"s","ttl":"60s","permits":3}`).want(t, 400, `"current":2`)
}

func TestDisconnectAndDrainWithdrawOnlyWaiters(t *testing.T) {
	f := start(t, server.Config{})
	b := f.connect("")
	f.listen(b)
	f.grant(b, request("k", "a"))
	must(t, b.Close())
	ctx, disconnect := context.WithCancel(t.Context())
	f.enqueue(ctx)
	disconnect()
	daemontest.AwaitWaiters(t, f.store, "k", 0)

	waiter := f.enqueue(t.Context())
	_, ended := f.listen(f.connect(""))
	must(t, f.Shutdown(t.Context()))
	(<-waiter).want(t, 503, "shutting down")
	wantError(t, <-ended, apiconv.ErrUnavailable)
	daemontest.AwaitWaiters(t, f.store, "k", 0)
	f.refuse(f.store, request("k", "b"), driver.ErrHeld, "a@anonymous")
}

// lossyStore applies acquisitions and loses their responses.
type lossyStore struct{ driver.Backend }

func (s lossyStore) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	_, _ = s.Backend.Acquire(ctx, req)
	return driver.Lease{}, io.ErrUnexpectedEOF
}

func TestUnknownOutcomeIsWithdrawn(t *testing.T) {
	store := daemontest.Memory(t, 0)
	f := &fixture{t: t, Server: daemontest.Start(t, server.Config{Backend: lossyStore{store}})}
	f.post("TryLock", lockK).want(t, 503, "unexpected EOF")
	f.post("Acquire", `{"key":"k","ttl":"60s","wait":"0.1s"}`).want(t, 503)
	f.grant(store, request("k", "a"))
}

func TestProbes(t *testing.T) {
	f := start(t, server.Config{}, client("a"))
	daemontest.Eventually(t, "readiness", func() bool { return f.get("/readyz").status == 200 }) // a probe times out after 1s
	must(t, f.store.Close())
	f.get("/readyz").want(t, 503)
	f.get("/healthz").want(t, 200)
	f.send(t.Context(), http.MethodPost, "/grpc.health.v1.Health/Check", "{}").want(t, 200, "NOT_SERVING")
	f.post("DriverService/Check", "{}", as("a")...).want(t, 200, `"severity":"critical"`)
}

type describedStore struct {
	driver.Backend
	props driver.Properties
}

func (s describedStore) Properties() driver.Properties { return s.props }

func TestUnservableStores(t *testing.T) {
	for props, want := range map[driver.Properties]error{
		{Name: "etcd", SessionLeases: true}:                 server.ErrSessionStore,
		{Name: "redis-quorum", LivenessWindow: time.Second}: server.ErrQuorumStore,
	} {
		_, err := server.New(server.Config{Backend: describedStore{props: props}})
		wantError(t, err, want, props.Name)
	}
}
