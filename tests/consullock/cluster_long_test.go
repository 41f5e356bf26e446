//go:build long

package consullock_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/consullock"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// These tests run one after another: together their servers overload a small machine.

func TestConformanceThree(t *testing.T) {
	conformance(t, servers.StartConsulCluster(t, 3, nil), consullock.Options{})
}

// With a lock-delay, exclusive locks are acquired through the delay key.
func TestConformanceLockDelay(t *testing.T) {
	conformance(t, servers.StartConsulCluster(t, 1, nil), consullock.Options{LockDelay: time.Millisecond})
}

// A token that cannot use the node dlm-locks leaves orphans when its sessions end.
func TestConformanceAgentNode(t *testing.T) {
	list := servers.StartConsulCluster(t, 1, &servers.ConsulConfig{ACL: true})
	conformance(t, list, consullock.Options{}, via(list[0].NewToken(keyRule+sessionRule), list...))
}

// The leader goes while locks are held and waited for: nobody loses anything.
// One that is stopped comes back as a follower.
func TestLeaderGoes(t *testing.T) {
	for name, fault := range map[string]func(*servers.Consul){"killed": (*servers.Consul).Kill, "stopped": (*servers.Consul).Pause} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newFixture(t, servers.StartConsulCluster(t, 3, nil))
			a, b, c := r.manager(nil), r.manager(nil), r.manager(nil)
			const ttl = 20 * time.Second
			l := r.Acquire(a, "k", ttl)
			second := r.queue(b, "k", ttl)
			third := r.queue(c, "k", ttl)
			leader := servers.ConsulLeader(t, r.list)
			fault(leader)
			for end := time.Now().Add(ttl + 2*time.Second); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
				r.Held(l)
				select {
				case <-second:
					t.Fatal("a waiter was let in beside the holder")
				default:
				}
			}
			r.Release(l)
			next := r.Await(second, "the first waiter after a new leader")
			if next.Token <= l.Token {
				t.Errorf("token %d after %d", next.Token, l.Token)
			}
			leader.Resume()
			r.Release(next)
			last := r.Await(third, "the second waiter after a new leader")
			if last.Token <= next.Token {
				t.Errorf("token %d after %d", last.Token, next.Token)
			}
			r.Release(last)
		})
	}
}

// A client that reaches one server of three, or none.
func TestCutOff(t *testing.T) {
	list := servers.StartConsulCluster(t, 3, nil)
	for n := 1; n <= 3; n++ {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			t.Parallel()
			r := newFixture(t, list)
			cut := rig.NewNetwork(t)
			a, b := r.manager(cut, shortSessions), r.manager(nil)
			const ttl = 6 * time.Second
			l := r.Acquire(a, "k", ttl)
			r.Release(r.Acquire(a, "warm", ttl))
			for _, s := range list[:n] {
				p, err := cut.Proxy(s.Addr())
				if err != nil {
					t.Fatal(err)
				}
				p.Blackhole()
			}
			if n < 3 {
				r.StaysHeld(b, 2*ttl, l)
				r.Release(l)
				r.Release(r.Acquire(a, "k2", ttl))
				return
			}
			next := r.queue(b, "k", ttl)
			second := r.Await(next, "the waiter behind a holder that is cut off")
			r.Succeeded(l, second)
			r.Lost(l, dlm.ReasonExpired)
			cut.Apply((*servers.Proxy).Resume)
			r.Release(second)
			r.Release(r.Acquire(a, "k", ttl))
		})
	}
}

func TestManyWaiters(t *testing.T) {
	r := newFixture(t, servers.StartConsulCluster(t, 1, nil))
	const waiters, ttl = 300, 15 * time.Second
	var requests counter
	var managers []*dlm.Manager
	for range 4 {
		managers = append(managers, r.manager(nil, func(c *consullock.Config, o *consullock.Options) {
			o.WaiterTTL, c.Dial = ttl, requests.dial
		}))
	}
	first := r.Acquire(managers[0], "k", ttl)
	var mu sync.Mutex
	var tokens []int64
	var wg sync.WaitGroup
	begin := time.Now()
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
	r.Until("all are in the queue", func() bool { return len(r.tickets("k")) == waiters+1 })
	queued := time.Now()
	t.Logf("they queued up within %v", queued.Sub(begin))
	r.Release(first)
	wg.Wait()
	each := float64(requests.n.Load()) / waiters
	t.Logf("%d waiters took %v, %.1f requests each", waiters, time.Since(queued), each)
	if each > 9 {
		t.Errorf("there were %.1f requests for each waiter", each)
	}
	if len(tokens) != waiters {
		t.Fatalf("%d of %d waiters were served", len(tokens), waiters)
	}
	if !slices.IsSorted(tokens) {
		t.Error("they were not served in the order of their tickets")
	}
}
