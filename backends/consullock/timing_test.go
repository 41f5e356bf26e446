package consullock

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
)

func TestLossIsOnTimeWhileServerHangs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		l := managedLock(t, b, nil, shortTTL)
		hung := make(chan struct{})
		defer close(hung)
		f.mu.Lock()
		f.trouble = func() *fault { return &fault{hold: hung} }
		f.mu.Unlock()
		<-l.Done()
		if late := time.Since(l.Deadline()); late != 0 {
			t.Errorf("the loss was reported %v after the deadline", late)
		}
	})
}

func TestCallsEndWithTheirContext(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		lease := hold(t, b, "k", "o", longTTL)
		hung := make(chan struct{})
		defer close(hung)
		f.mu.Lock()
		f.trouble = func() *fault { return &fault{hold: hung} }
		f.mu.Unlock()
		for name, call := range map[string]func(context.Context){
			"Acquire": func(ctx context.Context) {
				_, _ = b.Acquire(ctx, driver.Request{Key: "other", Owner: "o", TTL: longTTL, Limit: 1})
			},
			"Extend":  func(ctx context.Context) { b.Extend(ctx, []driver.Renewal{{Lease: lease}}) },
			"Release": func(ctx context.Context) { _ = b.Release(ctx, lease) },
			"Inspect": func(ctx context.Context) { _, _ = b.Inspect(ctx, "k") },
		} {
			start := time.Now()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			call(ctx)
			if cancel(); time.Since(start) != time.Second {
				t.Errorf("%s returned after %v, want 1s", name, time.Since(start))
			}
		}
	})
}

// The server may have renewed a session as soon as the request was sent.
func TestSessionCountsFromTheRequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const delay = 500 * time.Millisecond
		f, _ := newFake(t)
		var mu sync.Mutex
		var renewed time.Time
		b := openOver(t, func(r *http.Request) (*http.Response, error) {
			if r.Method == http.MethodPut && strings.HasPrefix(r.URL.Path, "/v1/session/") {
				mu.Lock()
				renewed = time.Now()
				mu.Unlock()
				defer time.Sleep(delay)
			}
			return f.serve(r)
		})
		for _, pause := range []time.Duration{0, shortTTL / 4} {
			time.Sleep(pause)
			start := time.Now()
			lease := hold(t, b, "k", "o", shortTTL)
			mu.Lock()
			if late := start.Add(lease.TTL - lease.Age).Sub(renewed.Add(shortTTL)); late != 0 {
				t.Errorf("the lease ends %v after its session can", late)
			}
			mu.Unlock()
		}
	})
}

func TestCloseDeletesMarkerAndSessions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		hold(t, b, "k", "a", shortTTL)
		enqueue(t, b, waiting("w", 1))
		withdraw(t, b, "w")
		withdraw(t, b, "a")
		if err := b.Close(); err != nil || len(f.keys)+len(f.sessions) > 0 {
			t.Errorf("Close = %v, and left %v and %v", err, f.keys, f.sessions)
		}
	})
}

func TestCheckCleansUpOnSlowServer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		slow := make(chan struct{})
		time.AfterFunc(2*time.Second, func() { close(slow) })
		f.next(&fault{what: "session/destroy/s1", hold: slow})
		if _, err := b.Check(t.Context()); err != nil || len(f.faults)+len(f.sessions) > 0 {
			t.Errorf("Check = %v, and left sessions %v and faults %v", err, f.sessions, f.faults)
		}
		<-slow
	})
}
