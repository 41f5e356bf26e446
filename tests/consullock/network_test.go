package consullock_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/consullock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// Connections that are cut again and again, and all long polls with them, are no loss.
// Who waits is woken all the same.
func testConnectionsAreCut(t *testing.T, list []*servers.Consul) {
	const cuts, ttl = 4, 10 * time.Second
	r := newFixture(t, list)
	cut := rig.NewNetwork(t)
	a, b := r.Manage(r.open(cut), &dlm.LockConfig{RenewInterval: 300 * time.Millisecond}), r.manager(nil)
	l := r.Acquire(a, "k", ttl)
	held := r.Acquire(b, "held", 10*ttl)
	next := r.queue(a, "held", 10*ttl)
	p, err := cut.Proxy(r.list[0].Addr())
	if err != nil {
		t.Fatal(err)
	}
	for range cuts {
		before := l.Deadline()
		r.Until("there are long polls", func() bool { return p.Conns() > 0 })
		p.Reset()
		r.Until("the lock is renewed", func() bool {
			r.Held(l)
			return l.Deadline().After(before)
		})
		if _, err := b.TryLock(r.Ctx(), "k", ttl); !errors.Is(err, dlm.ErrHeld) {
			t.Fatalf("another asks for a key that is held: %v", err)
		}
	}
	r.Release(held)
	r.Release(r.Await(next, "the waiter whose long poll was cut"))
	r.Held(l)
	r.Release(l)
}

// A request that was given up and withdrawn does not come into effect, wherever
// it was held up.
func testLateRequest(t *testing.T, list []*servers.Consul) {
	r := newFixture(t, list)
	const ttl = time.Hour
	b, p := r.openProxied(ttl)
	other := r.manager(nil)
	for i := range 4 {
		key := fmt.Sprint("k", i)
		want := 0
		if i%2 == 1 {
			// It would have had to wait.
			r.Acquire(other, key, ttl)
			want = 1
		}
		p.Hold(servers.Up)
		req := driver.Request{Key: key, Owner: fmt.Sprint("o", i), TTL: ttl, Limit: 1, Enqueue: true}
		ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		if _, err := b.Acquire(ctx, req); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("a request that is held up: %v", err)
		}
		cancel()
		// The withdrawal takes another way, and is there before.
		p.Resume()
		if err := b.Release(r.Ctx(), driver.Lease{Key: key, Owner: req.Owner}); err != nil {
			t.Fatal(err)
		}
		if got := r.tickets(key); len(got) != want {
			t.Fatalf("left behind: %+v", got)
		}
	}
	for end := time.Now().Add(500 * time.Millisecond); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		for i := range 4 {
			if left := r.tickets(fmt.Sprint("k", i)); len(left) != i%2 {
				t.Fatalf("came late: %+v", left)
			}
		}
	}
}

// An answer that is lost is found again by the owner, with the same token.
func testAnswerIsLost(t *testing.T, list []*servers.Consul) {
	r := newFixture(t, list)
	const ttl = time.Hour
	b, p := r.openProxied(ttl)
	for i := range 4 {
		key := fmt.Sprint("k", i)
		req := driver.Request{Key: key, Owner: "o", TTL: ttl, Limit: 1, Enqueue: i%2 == 1}
		p.Hold(servers.Down)
		ctx, cancel := context.WithCancel(context.Background())
		failed := make(chan error, 1)
		go func() {
			_, err := b.Acquire(ctx, req)
			failed <- err
		}()
		r.Until("the request is there", func() bool { return len(r.tickets(key)) == 1 })
		have := r.tickets(key)
		cancel()
		if err := <-failed; !errors.Is(err, context.Canceled) || errors.Is(err, driver.ErrNotApplied) {
			t.Fatalf("without an answer: %v", err)
		}
		p.Resume() // the client has closed that connection
		lease, err := b.Acquire(r.Ctx(), req)
		if err != nil || lease.Token != have[0].CreateIndex {
			t.Fatalf("asked again: %+v, %v; want token %d", lease, err, have[0].CreateIndex)
		}
		if err := b.Release(r.Ctx(), lease); err != nil {
			t.Fatal(err)
		}
	}
}

// Close leaves no connection of a client of its own.
func testClose(t *testing.T, list []*servers.Consul) {
	r := newFixture(t, list)
	cut := rig.NewNetwork(t)
	m := r.manager(cut)
	l := r.Acquire(m, "k", 10*time.Second)
	p, err := cut.Proxy(r.list[0].Addr())
	if err != nil {
		t.Fatal(err)
	}
	r.Until("there is a connection", func() bool { return p.Conns() > 0 })
	r.closeManager(m)
	r.Lost(l, dlm.ReasonClosed)
	r.Until("all connections are closed", func() bool { return p.Conns() == 0 })
}

// Ninety waiting processes fit into the agent's default limit for one host. The
// test is not parallel, because its burst of requests would starve the others.
func TestConnectionLimit(t *testing.T) {
	const waiters, ttl = 90, 30 * time.Second
	r := newFixture(t, servers.StartConsulCluster(t, 1, &servers.ConsulConfig{HCL: "limits{http_max_conns_per_client=200}"}))
	holder, locks := r.manager(nil), make([]*dlm.Lock, waiters)
	for i := range locks {
		locks[i] = r.Acquire(holder, fmt.Sprint("k", i), ttl)
	}
	observers := make([]waitObserver, waiters)
	done := make(chan error, waiters)
	for i := range observers {
		m, ctx := r.Manage(r.open(nil), &dlm.LockConfig{Observer: &observers[i]}), r.Ctx()
		go func() {
			l, err := m.AcquireLock(ctx, locks[i].Key, ttl)
			if err == nil {
				err = l.Release(ctx)
			}
			done <- err
		}()
	}
	for i := range observers {
		r.Until("each manager waits or one fails", func() bool { return observers[i].Load() || len(done) > 0 })
	}
	for _, l := range locks {
		r.Release(l)
		r.Must(<-done)
	}
}

// openProxied returns a backend that already has a session for ttl, and its proxy.
func (r *fixture) openProxied(ttl time.Duration) (*consullock.Backend, *servers.Proxy) {
	r.Helper()
	network := rig.NewNetwork(r.T)
	b := r.open(network)
	r.Granted(b, driver.Request{Key: "warm", Owner: "o", TTL: ttl, Limit: 1})
	p, err := network.Proxy(r.list[0].Addr())
	r.Must(err)
	return b, p
}
