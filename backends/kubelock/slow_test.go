package kubelock

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"path"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/backend/task"
)

const slowTTL = 30 * time.Second

// apiServer keeps Leases in memory, and serves them over pipes. It has no watches.
type apiServer struct {
	t         *testing.T
	protocols http.Protocols
	conns     chan net.Conn

	mu       sync.Mutex
	leases   map[string]*lease
	version  int
	requests int
	dials    int
	// refuses says which requests get a 429 that asks for a pause of 32s.
	refuses    func(*http.Request) bool
	writeDelay time.Duration
	dead       *atomic.Bool // of the connections so far
}

func startAPIServer(t *testing.T, http2 bool) *apiServer {
	s := &apiServer{t: t, conns: make(chan net.Conn), leases: map[string]*lease{}, dead: new(atomic.Bool)}
	s.protocols.SetHTTP1(!http2)
	s.protocols.SetUnencryptedHTTP2(http2)
	server := &http.Server{Handler: s, Protocols: &s.protocols}
	go func() { _ = server.Serve(s) }()
	t.Cleanup(func() { _ = server.Close() })
	return s
}

func (s *apiServer) Accept() (net.Conn, error) {
	select {
	case conn := <-s.conns:
		return conn, nil
	case <-s.t.Context().Done():
		return nil, net.ErrClosed
	}
}

func (*apiServer) Close() error   { return nil }
func (*apiServer) Addr() net.Addr { return &net.UnixAddr{} }

// mortal is a connection that can begin to drop what is written to it.
type mortal struct {
	net.Conn
	dead *atomic.Bool
}

func (c mortal) Write(p []byte) (int, error) {
	if c.dead.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func (s *apiServer) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case s.conns <- server:
	case <-s.t.Context().Done():
		return nil, net.ErrClosed
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dials++
	return mortal{client, s.dead}, ctx.Err()
}

func (s *apiServer) change(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *apiServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	var delay time.Duration
	s.change(func() { delay = s.writeDelay })
	if r.Method != http.MethodGet && task.Sleep(r.Context(), delay) != nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests++
	fail := func(code int) {
		w.WriteHeader(code)
		_ = json.NewEncoder(w).Encode(map[string]any{"kind": "Status", "code": code, "details": map[string]string{"kind": "leases"}})
	}
	next := new(lease)
	_ = json.Unmarshal(body, next) // a read has no body
	old := s.leases[path.Base(r.URL.Path)]
	switch {
	case s.refuses != nil && s.refuses(r):
		w.Header().Set("Retry-After", "32")
		fail(http.StatusTooManyRequests)
	case r.Method == http.MethodPost && s.leases[next.Metadata.Name] != nil,
		r.Method == http.MethodPut && old != nil && old.Metadata.ResourceVersion != next.Metadata.ResourceVersion:
		fail(http.StatusConflict)
	case r.Method == http.MethodPost, r.Method == http.MethodPut && old != nil:
		s.version++
		next.Metadata.UID, next.Metadata.ResourceVersion = "u", strconv.Itoa(s.version)
		s.leases[next.Metadata.Name] = next
		_ = json.NewEncoder(w).Encode(next)
	case r.Method == http.MethodGet && old != nil:
		_ = json.NewEncoder(w).Encode(old)
	default:
		fail(http.StatusNotFound)
	}
}

func (s *apiServer) manager() *dlm.Manager {
	transport := &http.Transport{DialContext: s.dial, Protocols: &s.protocols}
	m, err := NewLockManager(&http.Client{Transport: transport}, "http://pipe", nil, &Options{Namespace: "ns"})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() {
		_ = m.Close(context.Background())
		transport.CloseIdleConnections()
	})
	return m
}

func (s *apiServer) lock(m *dlm.Manager, key string) *dlm.Lock {
	s.t.Helper()
	lock, err := m.TryLock(s.t.Context(), key, slowTTL)
	if err != nil {
		s.t.Fatal(err)
	}
	return lock
}

// refuseAll refuses all requests for a while.
func (s *apiServer) refuseAll(d time.Duration) {
	end := time.Now().Add(d)
	s.change(func() { s.refuses = func(*http.Request) bool { return time.Now().Before(end) } })
}

func overBothProtocols(t *testing.T, test func(*testing.T, *apiServer)) {
	for name, http2 := range map[string]bool{"HTTP1": false, "HTTP2": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, startAPIServer(t, http2)) })
		})
	}
}

// keepsAThird checks that a lock always has a third of its TTL left, as dlm run needs.
func keepsAThird(t *testing.T, lock *dlm.Lock, d time.Duration) {
	t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if left := time.Until(lock.Deadline()); left < slowTTL/3 {
			t.Fatalf("%v after the grant, only %v are left", time.Since(lock.AcquiredAt), left)
		}
	}
}

func TestRenewalIsTriedDuringAPause(t *testing.T) {
	overBothProtocols(t, func(t *testing.T, s *apiServer) {
		m := s.manager()
		lock := s.lock(m, "k")
		time.Sleep(8500 * time.Millisecond)
		s.refuseAll(slowTTL / 4)
		var before, after int
		s.change(func() { before = s.requests })
		keepsAThird(t, lock, 12*time.Second)
		if _, err := m.TryLock(t.Context(), "new", slowTTL); classOf(err) != "not applied" {
			t.Errorf("a new key during the pause: %v", err)
		}
		s.change(func() { after = s.requests })
		if after-before > 10 {
			t.Errorf("%d requests, want at most one for each second of refusals, and two renewals", after-before)
		}
	})
}

func TestQueueMovesDuringAPause(t *testing.T) {
	overBothProtocols(t, func(t *testing.T, s *apiServer) {
		first, waiter := s.lock(s.manager(), "k"), s.manager()
		granted := make(chan error)
		go func() {
			_, err := waiter.AcquireLock(t.Context(), "k", slowTTL)
			granted <- err
		}()
		time.Sleep(time.Second)
		began := time.Now()
		s.refuseAll(4 * time.Second)
		if err := first.Release(t.Context()); err != nil {
			t.Error(err)
		}
		// The ticket lasts for 10s.
		if err := <-granted; err != nil || time.Since(began) > 9*time.Second {
			t.Errorf("the waiter got %v after %v", err, time.Since(began))
		}
	})
}

func TestRefusedWatchPausesOnlyLists(t *testing.T) {
	overBothProtocols(t, func(t *testing.T, s *apiServer) {
		s.change(func() { s.refuses = func(r *http.Request) bool { return r.URL.Query().Has("fieldSelector") } })
		s.lock(s.manager(), "k")
		m := s.manager()
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		_, _ = m.AcquireLock(ctx, "k", slowTTL) // it tries to watch the key
		s.lock(m, "new")
		if _, err := m.ListLocks(t.Context(), "", "", 0); classOf(err) != "not applied" {
			t.Errorf("a list during its pause: %v", err)
		}
	})
}

func TestRenewalGetsPastDeadConnections(t *testing.T) {
	overBothProtocols(t, func(t *testing.T, s *apiServer) {
		m := s.manager()
		lock := s.lock(m, "k")
		s.change(func() { s.writeDelay = time.Millisecond })
		var others sync.WaitGroup
		for _, key := range []string{"a", "b"} { // they leave idle connections
			others.Go(func() { _ = s.lock(m, key).Release(t.Context()) })
		}
		others.Wait()
		time.Sleep(time.Second)
		s.change(func() {
			s.dead.Store(true)
			s.dead = new(atomic.Bool)
		})
		keepsAThird(t, lock, time.Minute)
	})
}

// The repeat of a slow renewal must leave the first request's connection open.
func TestLateRenewalCounts(t *testing.T) {
	overBothProtocols(t, func(t *testing.T, s *apiServer) {
		lock := s.lock(s.manager(), "k")
		s.change(func() { s.writeDelay = 8 * time.Second })
		keepsAThird(t, lock, time.Minute)
		s.change(func() { s.writeDelay = 0 })
	})
}

func TestSlowWritesNeedNoNewConnections(t *testing.T) {
	overBothProtocols(t, func(t *testing.T, s *apiServer) {
		s.change(func() { s.writeDelay = 3 * time.Second })
		began := time.Now()
		lock := s.lock(s.manager(), "k")
		if took := time.Since(began); took != 9*time.Second {
			t.Errorf("a new key took %v, want the time of three writes", took)
		}
		keepsAThird(t, lock, time.Minute)
		s.change(func() {
			s.writeDelay = 0
			if s.dials != 1 {
				t.Errorf("%d connections", s.dials)
			}
		})
	})
}
