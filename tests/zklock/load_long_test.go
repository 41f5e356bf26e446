//go:build long

package zklock_test

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/tests/servers"
)

// received is how many packets the first server has received.
func (r *fixture) received() int {
	r.Helper()
	out, err := r.nodes[0].Ask(context.Background(), "srvr")
	r.Must(err)
	for line := range strings.SplitSeq(out, "\n") {
		if n, ok := strings.CutPrefix(line, "Received: "); ok {
			count, err := strconv.Atoi(strings.TrimSpace(n))
			r.Must(err)
			return count
		}
	}
	r.Fatalf("srvr says %q", out)
	return 0
}

// TestPacketsPerHandOver counts what it costs the server that a lock goes round. On
// a busy machine waits are long, and a ticket that stays gets a watch of its own.
func TestPacketsPerHandOver(t *testing.T) {
	r := newFixture(t, servers.StartZooKeeper(t, nil))
	const workers, rounds = 8, 40
	for _, c := range []struct {
		managers, most int
	}{{1, 4}, {workers, 12}} {
		managers := make([]*dlm.Manager, c.managers)
		for i := range managers {
			managers[i], _ = r.manage(30*time.Second, nil)
		}
		key := fmt.Sprint("k", c.managers)
		start, before := time.Now(), r.received()
		var wg sync.WaitGroup
		for i := range workers {
			wg.Go(func() {
				for range rounds {
					l, err := managers[i%len(managers)].Acquire(context.Background(), key, time.Minute, nil)
					if err != nil {
						t.Error(err)
						return
					}
					if err := l.Release(context.Background()); err != nil {
						t.Error(err)
					}
				}
			})
		}
		wg.Wait()
		n := r.received() - before
		t.Logf("%d managers: %.2f packets for each hand-over", c.managers, float64(n)/(workers*rounds))
		// Each second allows a poll of two requests per waiter, and a heartbeat per session.
		periodic := int(time.Since(start).Seconds() * float64(2*workers+c.managers))
		if n > c.most*workers*rounds+periodic {
			t.Errorf("%d managers: %d packets for %d hand-overs", c.managers, n, workers*rounds)
		}
	}
}

// TestThousandWaiters lets a thousand wait on one key, and counts what that costs
// the server.
func TestThousandWaiters(t *testing.T) {
	r := newFixture(t, servers.StartZooKeeper(t, nil))
	received := r.received
	const waiters = 1000
	managers := make([]*dlm.Manager, 4)
	for i := range managers {
		managers[i], _ = r.manage(30*time.Second, nil)
	}
	b, _ := r.open(30 * time.Second)
	lease := r.Granted(b, request("k", "first"))
	before := received()
	began := time.Now()
	var wg sync.WaitGroup
	for i := range waiters {
		wg.Go(func() {
			l, err := managers[i%len(managers)].Acquire(context.Background(), "k", time.Minute, nil)
			if err != nil {
				t.Error(err)
				return
			}
			if err := l.Release(context.Background()); err != nil {
				t.Error(err)
			}
		})
	}
	r.Until("all wait", func() bool { return len(r.children("k")) == waiters+1 })
	waiting, queued := received(), time.Since(began)
	began = time.Now()
	if err := b.Release(r.Ctx(), lease); err != nil {
		t.Fatal(err)
	}
	wg.Wait()
	t.Logf("%d waiters: %d packets to queue in %v, %d to be served in %v",
		waiters, waiting-before, queued, received()-waiting, time.Since(began))
	if n := received() - before; n > 60*waiters {
		t.Errorf("%d waiters cost the server %d packets", waiters, n)
	}
}

// TestSlowServerIsKept has so many nodes to watch, at a server that takes its time, that
// this takes longer than a server may hang.
func TestSlowServerIsKept(t *testing.T) {
	r := onSharedServer(t)
	b, tap := r.open(10 * time.Second)
	r.Granted(b, request("warm", "a"))
	tap.Apply(func(p *servers.Proxy) { p.Delay(servers.Down, 100*time.Millisecond) })
	tap.mu.Lock()
	before := tap.dials
	tap.mu.Unlock()
	const locks = 1500 // at most 64 requests are under way
	var wg sync.WaitGroup
	for i := range locks {
		wg.Go(func() {
			if _, err := b.Acquire(r.Ctx(), request(fmt.Sprint("k", i), "a")); err != nil {
				r.Error(err)
			}
		})
	}
	wg.Wait()
	dials := func() int {
		tap.mu.Lock()
		defer tap.mu.Unlock()
		return tap.dials - before
	}
	r.Until("all are watched", func() bool {
		out, err := r.nodes[0].Ask(context.Background(), "wchp")
		r.Must(err)
		return strings.Count(out, r.root+"/k") == locks || dials() > 0
	})
	if n := dials(); n > 0 {
		r.Errorf("the connection was given up %d times", n)
	}
}
