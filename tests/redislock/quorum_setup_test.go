package redislock_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestQuorumQuarantineStartsAtFirstContact(t *testing.T) {
	t.Parallel()
	contacts := map[string]func(context.Context, inspectable, driver.Lease) error{
		"Check": func(ctx context.Context, b inspectable, _ driver.Lease) error { _, err := b.Check(ctx); return err },
	}
	for name := range callsOn(nil, driver.Lease{}) {
		contacts[name] = func(ctx context.Context, b inspectable, lease driver.Lease) error {
			return callsOn(b, lease)[name](ctx)
		}
	}
	q := startNodes(t, 3, nil)
	b := q.connected()
	for name, contact := range contacts {
		lease := mustAcquire(t, b, request(name, "a", time.Hour))
		_, err := b.Inspect(t.Context(), name) // waits for node 0
		must(t, err)
		q.servers[0].Restart()
		_ = contact(t.Context(), b, lease) // the marker tells
		eventually(t, name+" starts the quarantine", func() bool { return q.hasMarker(0) })
	}
}

func (q *nodes) hasMarker(node int) bool {
	return q.servers[node].MustDo("EXISTS", q.prefix+"!node") == int64(1)
}

// Listen returns if the restart leaves fewer than a majority subscribed, and a manager then
// calls it again. That includes the restart of one node before another has subscribed.
func TestQuorumQuarantineStartsWithASubscription(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		restarts  []int
		thirdLate bool
	}{
		"one node":                         {restarts: []int{0}},
		"a majority":                       {restarts: []int{0, 1}},
		"one node while the third is late": {restarts: []int{0}, thirdLate: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			q := startNodes(t, 3, nil)
			b := q.connected()
			if c.thirdLate {
				q.proxies[2].Blackhole()
			}
			ctx, cancel := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			defer wg.Wait()
			defer cancel()
			var up atomic.Bool
			restarted := make(chan struct{})
			wg.Go(func() {
				for ctx.Err() == nil {
					_ = b.Listen(ctx, "m", func(driver.Event) { up.Store(true) })
					select {
					case <-restarted:
					case <-ctx.Done():
					}
				}
			})
			eventually(t, "a majority has the subscription", up.Load)
			eventually(t, "node 0 has the subscription", func() bool { return q.servers[0].Commands()["subscribe"] > 0 })
			for _, node := range c.restarts {
				q.servers[node].Kill()
			}
			for _, node := range c.restarts {
				q.servers[node].Restart()
			}
			close(restarted)
			for _, node := range c.restarts {
				eventually(t, "the subscription starts the quarantine", func() bool { return q.hasMarker(node) })
			}
		})
	}
}

func TestQuorumQuarantineIsNamed(t *testing.T) {
	t.Parallel()
	q := startNodes(t, 3, nil)
	m := q.manager(nil)
	drop(t, take(t, m, "k"))
	for _, s := range q.servers[:2] {
		s.Restart()
	}
	findings, err := m.Check(t.Context())
	must(t, err)
	expectFinding(t, findings, "quorum", driver.SeverityCritical, "1 of 3 nodes can vote")
	expectFinding(t, findings, "quorum", driver.SeverityWarning, "quarantine")
	_, err = q.managerWith(nil, &redislock.QuorumOptions{Prefix: q.prefix, NodeTimeout: time.Second}).TryLock(t.Context(), "free", longTTL)
	if wantText(t, err, "quarantine"); !errors.Is(err, dlm.ErrHeld) {
		t.Errorf("%v, want ErrHeld", err)
	}
}

// The first call after the cause has ended succeeds.
func TestQuorumForgetsSetupFailures(t *testing.T) {
	t.Parallel()
	for name, faulty := range map[string]func(q *nodes, on bool){
		"permissions": func(q *nodes, on bool) {
			for _, s := range q.servers {
				s.MustDo("ACL", "SETUSER", "default", map[bool]string{true: "-zadd", false: "+zadd"}[on])
			}
		},
		"one server twice": func(q *nodes, on bool) {
			q.proxies[2].Redirect(q.servers[map[bool]int{true: 0, false: 2}[on]].Addr())
			q.proxies[2].Reset()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			q := startNodes(t, 3, nil)
			clients := q.clients()
			b, err := redislock.NewQuorum(clients, q.options())
			must(t, err)
			defer b.Close()
			faulty(q, true)
			if _, err := b.Acquire(t.Context(), request("k", "a", time.Minute)); !errors.As(err, new(*driver.RefusedError)) {
				t.Fatalf("%v, want a refusal", err)
			}
			faulty(q, false)
			mustAcquire(t, b, request("k", "a", time.Minute))
		})
	}
}

// A restart changes the run ID, but does not give a server that is listed twice two votes.
func TestQuorumSameServerAfterRestart(t *testing.T) {
	t.Parallel()
	q := startNodes(t, 3, &servers.RedisConfig{Persist: true})
	warmUp(t, q.backend())
	q.proxies[1].Redirect(q.servers[0].Addr())
	q.proxies[1].Reset()
	b := q.backend()
	for i := range 4 {
		q.proxies[2].Refuse()
		_, err := b.Acquire(t.Context(), request(fmt.Sprint(i), "a", time.Minute))
		wantProblem(t, err, redislock.ProblemSameServer)
		q.servers[0].Restart()
		q.proxies[i%2].Refuse()
		if _, err := b.Acquire(t.Context(), request(fmt.Sprint(i), "a", time.Minute)); err == nil {
			t.Fatal("one server has granted a lock")
		}
		q.proxies[i%2].Resume()
	}
}

// Each node is a proxy that runs a script on the shard of its first key.
func TestQuorumBehindShardingProxies(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"from the start", "after the survey"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var proxies []*shardingProxy
			var clients []redis.UniversalClient
			for range 3 {
				p := startShardingProxy(t, keylessForwarded)
				for _, s := range p.shards {
					s.MustDo("SET", "dlm:!node", "0 "+s.RunID()) // its quarantine is over
				}
				c := newClient(redis.Options{Addr: p.addr})
				t.Cleanup(func() { c.Close() })
				proxies, clients = append(proxies, p), append(clients, c)
			}
			b := openBackend(t, clients)
			renewAll := func(prefix string) {
				batch := make([]driver.Renewal, 20)
				for i := range batch {
					batch[i].Lease = mustAcquire(t, b, request(fmt.Sprint(prefix, i), "a", time.Minute))
				}
				b.Extend(t.Context(), batch)
				for _, r := range batch {
					must(t, r.Err)
					if _, err := b.Acquire(t.Context(), request(r.Lease.Key, "b", time.Minute)); !errors.Is(err, driver.ErrHeld) {
						t.Errorf("a rival for %s: %v", r.Lease.Key, err)
					}
				}
			}
			if name == "after the survey" {
				for _, p := range proxies {
					p.routeBy(func(string) int { return 0 })
				}
				renewAll("early")
				for _, p := range proxies {
					p.routeBy(byHashTag)
				}
			}
			renewAll("k")
		})
	}
}
