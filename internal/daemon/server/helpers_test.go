package server_test

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/daemon/access"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/memlock"
)

func TestMain(m *testing.M) { drivertest.Main(m) }

var (
	must      = daemontest.Must
	wantError = daemontest.WantError
	wantText  = daemontest.WantText
	client    = daemontest.Client
)

// fixture is a server over a store in memory.
type fixture struct {
	*daemontest.Server
	t     *testing.T
	store *memlock.Backend
	auth  *access.Authenticator
	file  string
	audit daemontest.Log
}

func start(t *testing.T, cfg server.Config, clients ...string) *fixture {
	f := &fixture{t: t, store: daemontest.Memory(t, time.Hour)}
	if len(clients) > 0 {
		f.file = daemontest.File(t, strings.Join(clients, ""))
	}
	f.auth = daemontest.Auth(t, f.file)
	cfg.Backend, cfg.Auth, cfg.Audit = runner{Backend: f.store}, f.auth, slog.New(slog.NewTextHandler(&f.audit, nil))
	f.Server = daemontest.Start(t, cfg)
	return f
}

func (f *fixture) connect(token string) *remotelock.Backend {
	f.t.Helper()
	b, err := remotelock.New(f.t.Context(), []string{f.Addr}, &remotelock.Options{Token: token, Timeout: daemontest.Patience})
	must(f.t, err)
	f.t.Cleanup(func() { b.Close() })
	return b
}

func request(key, owner string) driver.Request {
	return driver.Request{Key: key, Owner: owner, TTL: time.Minute, Limit: 1, Enqueue: true, Manager: "m"}
}

func (f *fixture) grant(b driver.Backend, req driver.Request) driver.Lease {
	f.t.Helper()
	lease, err := b.Acquire(f.t.Context(), req)
	must(f.t, err)
	return lease
}

func (f *fixture) refuse(b driver.Backend, req driver.Request, want error, phrases ...string) {
	f.t.Helper()
	_, err := b.Acquire(f.t.Context(), req)
	wantError(f.t, err, want, phrases...)
}

func (f *fixture) extend(b driver.Backend, lease driver.Lease) error {
	batch := []driver.Renewal{{Lease: lease}}
	b.Extend(f.t.Context(), batch)
	return batch[0].Err
}

// listen returns the events after EventUp, and the result of Listen.
func (f *fixture) listen(b driver.Notifier) (<-chan driver.Event, <-chan error) {
	events, ended := make(chan driver.Event, 10), make(chan error, 1)
	go func() { ended <- b.Listen(f.t.Context(), "m", func(e driver.Event) { events <- e }) }()
	<-events
	return events, ended
}

// reply is an HTTP response. The status is 0 if none arrived.
type reply struct {
	status int
	body   string
}

// send takes headers as pairs of name and value.
func (f *fixture) send(ctx context.Context, method, path, body string, headers ...string) reply {
	req, err := http.NewRequestWithContext(ctx, method, "http://"+f.Addr+path, strings.NewReader(body))
	must(f.t, err)
	req.Header.Set("Content-Type", "application/json")
	for pair := range slices.Chunk(headers, 2) {
		req.Header.Set(pair[0], pair[1])
	}
	req.Host = req.Header.Get("Host")
	transport := new(http.Transport)
	defer transport.CloseIdleConnections()
	res, err := transport.RoundTrip(req)
	if err != nil {
		return reply{body: err.Error()}
	}
	defer res.Body.Close()
	data, _ := io.ReadAll(res.Body)
	var compact bytes.Buffer
	if json.Compact(&compact, data) == nil {
		data = compact.Bytes()
	}
	return reply{res.StatusCode, string(data)}
}

func (f *fixture) post(method, body string, headers ...string) reply {
	if !strings.Contains(method, "/") {
		method = "LockService/" + method
	}
	return f.send(f.t.Context(), http.MethodPost, "/dlm.v1."+method, body, headers...)
}

func (f *fixture) get(path string, headers ...string) reply {
	return f.send(f.t.Context(), http.MethodGet, path, "", headers...)
}

// enqueue starts an Acquire call, and returns once it is the only waiter on "k".
func (f *fixture) enqueue(ctx context.Context, headers ...string) <-chan reply {
	done := make(chan reply, 1)
	go func() {
		done <- f.send(ctx, http.MethodPost, dlmv1connect.LockServiceAcquireProcedure, lockK, headers...)
	}()
	daemontest.AwaitWaiters(f.t, f.store, "k", 1)
	return done
}

const lockK = `{"key":"k","ttl":"60s"}`

func as(token string) []string { return []string{"Authorization", "Bearer " + token} }

func (r reply) want(t *testing.T, status int, phrases ...string) reply {
	t.Helper()
	if r.status != status {
		t.Errorf("status %d, want %d: %.500s", r.status, status, r.body)
	}
	wantText(t, r.body, phrases...)
	return r
}

func (r reply) lock(t *testing.T) *dlmv1.AcquireResponse {
	t.Helper()
	var lock dlmv1.AcquireResponse
	must(t, protojson.Unmarshal([]byte(r.want(t, 200).body), &lock))
	return &lock
}
