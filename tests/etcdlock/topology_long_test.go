//go:build long

package etcdlock_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
)

func TestConformanceOld(t *testing.T) { conformance(t, old) }

func TestConformanceThree(t *testing.T) { conformance(t, three) }

func TestConformanceProxy(t *testing.T) { conformance(t, proxied) }

func TestThousandWaiters(t *testing.T) {
	r := newFixture(t, ownSingle(t))
	const waiters, ttl = 1000, 15 * time.Second
	var managers []*dlm.Manager
	for range 4 {
		managers = append(managers, r.manager(nil, nil))
	}
	first := r.Acquire(managers[0], "k", ttl)
	var mu sync.Mutex
	var tokens []int64
	var wg sync.WaitGroup
	messages := func() float64 { return r.members[0].Metric("grpc_server_msg_received_total{") }
	before := messages()
	for i := range waiters {
		wg.Go(func() {
			l, err := managers[i%len(managers)].AcquireLock(t.Context(), "k", ttl)
			if err != nil {
				t.Error(err)
				return
			}
			mu.Lock()
			tokens = append(tokens, l.Token)
			mu.Unlock()
			if err := l.Release(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
	queued := time.Now()
	r.Until("all are in the queue", func() bool { return len(r.keys("k")) == waiters+1 })
	t.Logf("they queued up within %v, with %.1f messages each", time.Since(queued), (messages()-before)/waiters)
	begin := time.Now()
	r.Release(first)
	wg.Wait()
	took, sent := time.Since(begin), messages()-before
	t.Logf("%d waiters took %v, %.1f messages to the server each", waiters, took, sent/waiters)
	if len(tokens) != waiters {
		t.Fatalf("%d of %d waiters were served", len(tokens), waiters)
	}
	for i := 1; i < len(tokens); i++ {
		if tokens[i] <= tokens[i-1] {
			t.Fatalf("token %d after %d", tokens[i], tokens[i-1])
		}
	}
	if sent > 12*waiters {
		t.Errorf("%.0f messages for %d waiters", sent, waiters)
	}
}

// However many ask for one lock, few of their questions are on the way.
func TestFewAskAtOnce(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	var inFlight, most atomic.Int64
	b := r.backend(nil, intercept(func(ctx context.Context, _ string, send func(context.Context) error) error {
		n := inFlight.Add(1)
		defer inFlight.Add(-1)
		for old := most.Load(); n > old && !most.CompareAndSwap(old, n); old = most.Load() {
		}
		return send(ctx)
	}))
	if _, err := b.Acquire(r.Ctx(), exclusive("k", 20*time.Second)); err != nil {
		t.Fatal(err)
	}
	const callers = 400
	var wg sync.WaitGroup
	for i := range callers {
		wg.Go(func() {
			req := exclusive("k", 20*time.Second)
			req.Owner, req.Enqueue = fmt.Sprint("waiter", i), true
			for range 2 {
				wantHeld(t, b, req)
			}
		})
	}
	wg.Wait()
	t.Logf("at most %d at once", most.Load())
	if most.Load() > callers/4 {
		t.Errorf("%d at once", most.Load())
	}
}
