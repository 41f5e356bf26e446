package redislock_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/fence/redisfence"
	"github.com/go-dlm/dlm/tests/servers"
)

type inspectable interface {
	driver.Backend
	driver.Inspector
	driver.Checker
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func mustAcquire(t *testing.T, b driver.Backend, req driver.Request) driver.Lease {
	t.Helper()
	lease, err := b.Acquire(t.Context(), req)
	must(t, err)
	return lease
}

func renew(ctx context.Context, b driver.Backend, lease driver.Lease) error {
	batch := []driver.Renewal{{Lease: lease}}
	b.Extend(ctx, batch)
	return batch[0].Err
}

func wantText(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error with %q", err, text)
	}
}

func clientsOf(t *testing.T, nodes []*servers.Redis, opts redis.Options) (clients []redis.UniversalClient) {
	for _, s := range nodes {
		opts.Addr = s.Addr()
		c := newClient(opts)
		t.Cleanup(func() { c.Close() })
		clients = append(clients, c)
	}
	return clients
}

// openBackend returns a plain backend for one client and a quorum for several. Both
// use the prefix "dlm:".
func openBackend(t *testing.T, clients []redis.UniversalClient) inspectable {
	t.Helper()
	return openWithNodeTimeout(t, clients, nodeTimeout)
}

func openWithNodeTimeout(t *testing.T, clients []redis.UniversalClient, timeout time.Duration) inspectable {
	t.Helper()
	if len(clients) == 1 {
		return backend(t, clients[0], redislock.Options{})
	}
	q, err := redislock.NewQuorum(clients, &redislock.QuorumOptions{Prefix: "dlm:", NodeTimeout: timeout})
	must(t, err)
	t.Cleanup(func() { q.Close() })
	return q
}

// onBothBackends runs a test on one server and on a quorum of three.
func onBothBackends(t *testing.T, cfg *servers.RedisConfig, test func(*testing.T, []*servers.Redis)) {
	for name, n := range map[string]int{"single": 1, "quorum": 3} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, servers.StartMasters(t, n, cfg))
		})
	}
}

func TestWrappedRingIsRefused(t *testing.T) {
	t.Parallel()
	nodes := servers.StartMasters(t, 2, nil)
	ring := redis.NewRing(&redis.RingOptions{Addrs: map[string]string{"a": nodes[0].Addr(), "b": nodes[1].Addr()}})
	defer ring.Close()
	for _, c := range []redis.UniversalClient{ring, struct{ *redis.Ring }{ring}, &struct{ redis.UniversalClient }{ring}} {
		if _, err := redislock.New(c, nil); !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("New(%T): %v", c, err)
		}
		if _, err := redislock.NewQuorum(append(clientsOf(t, nodes, redis.Options{}), c), nil); !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("NewQuorum(%T): %v", c, err)
		}
		if _, err := redisfence.New(c, nil); !errors.Is(err, dlm.ErrInvalid) {
			t.Errorf("redisfence.New(%T): %v", c, err)
		}
	}
}

const smallPool = 4

// blockPool occupies the client's connections to s with BLPOP until the test ends.
func blockPool(t *testing.T, c redis.UniversalClient, s *servers.Redis, list string) {
	var wg sync.WaitGroup
	for range smallPool {
		wg.Go(func() { c.BLPop(context.Background(), 0, list) })
	}
	t.Cleanup(func() {
		c.Close()
		wg.Wait()
	})
	eventually(t, "the pool is blocked", func() bool {
		return strings.Contains(fmt.Sprint(s.MustDo("INFO", "clients")), fmt.Sprint("blocked_clients:", smallPool))
	})
}

// testBlockedPool renews and releases the lock "pool" while the application blocks
// the pool of each client.
func testBlockedPool(t *testing.T, clients []redis.UniversalClient, nodes []*servers.Redis) {
	b := openBackend(t, clients)
	lease := mustAcquire(t, b, request("pool", "a", time.Minute))
	for i, c := range clients {
		blockPool(t, c, nodes[i], "{pool}")
	}
	must(t, renew(t.Context(), b, lease))
	must(t, b.Release(t.Context(), lease))
}

func TestRenewalWithBlockedPool(t *testing.T) {
	t.Parallel()
	onBothBackends(t, nil, func(t *testing.T, nodes []*servers.Redis) {
		testBlockedPool(t, clientsOf(t, nodes, redis.Options{PoolSize: smallPool}), nodes)
	})
}

func TestRenewalWithoutPipelinePool(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	opts := redis.Options{PoolSize: smallPool, PipelinePoolSize: -1}
	expectFinding(t, checked(t, r.client(opts), nil), "connection", driver.SeverityWarning, "PipelinePoolSize")
	c := r.client(opts)
	b := backend(t, c, redislock.Options{})
	lease := mustAcquire(t, b, request("k", "a", time.Minute))
	blockPool(t, c, r.s, "list")
	patient, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	must(t, renew(patient, b, lease))

	r.s.MustDo("CONFIG", "SET", "maxclients", "1")
	ctx, cancel := context.WithTimeout(t.Context(), shortTimeout)
	defer cancel()
	wantText(t, renew(ctx, b, lease), "PipelinePoolSize")
}

func TestLeaseFromAnotherProcess(t *testing.T) {
	t.Parallel()
	onBothBackends(t, nil, func(t *testing.T, nodes []*servers.Redis) {
		process := func(work func(inspectable)) {
			b := openBackend(t, clientsOf(t, nodes, redis.Options{}))
			defer b.Close()
			work(b)
		}
		lease := driver.Lease{Key: "k", Owner: "a", TTL: time.Minute}
		process(func(b inspectable) { lease.Token = mustAcquire(t, b, request("k", "a", patience)).Token })
		process(func(b inspectable) { must(t, renew(t.Context(), b, lease)) })
		process(func(b inspectable) {
			list, err := b.List(t.Context(), "", "", 0)
			if err != nil || len(list) != 1 || list[0].Holders[0].Remaining <= patience {
				t.Errorf("after the renewal: %+v, %v", list, err)
			}
			must(t, b.Release(t.Context(), lease))
		})
		process(func(b inspectable) { mustAcquire(t, b, request("k", "b", patience)) })
	})
}

// A record of a later format blocks its key, and no other.
func TestNewerFormatBlocks(t *testing.T) {
	t.Parallel()
	onBothBackends(t, nil, func(t *testing.T, nodes []*servers.Redis) {
		b := openBackend(t, clientsOf(t, nodes, redis.Options{}))
		for _, s := range nodes {
			s.MustDo("HSET", "dlm:{new}", "h", "\x02")
			s.MustDo("PEXPIRE", "dlm:{new}", "3600000")
		}
		_, err := b.Acquire(t.Context(), request("new", "a", time.Minute))
		wantProblem(t, err, redislock.ProblemForeign)
		wantText(t, err, "upgrade dlm")
		_, err = b.Inspect(t.Context(), "new")
		wantText(t, err, "upgrade dlm")
		batch := []driver.Renewal{
			{Lease: driver.Lease{Key: "new", Owner: "a", Token: 1, TTL: time.Minute}},
			{Lease: mustAcquire(t, b, request("old", "b", time.Minute))},
		}
		if b.Extend(t.Context(), batch); batch[0].Err == nil || batch[1].Err != nil {
			t.Errorf("renewals: %v and %v", batch[0].Err, batch[1].Err)
		}
	})
}

// callsOn returns one call of each kind for a lease on the key "k".
func callsOn(b inspectable, lease driver.Lease) map[string]func(context.Context) error {
	return map[string]func(context.Context) error{
		"Acquire": func(ctx context.Context) error { _, err := b.Acquire(ctx, request("k", "b", time.Minute)); return err },
		"Extend":  func(ctx context.Context) error { return renew(ctx, b, lease) },
		"Release": func(ctx context.Context) error { return b.Release(ctx, lease) },
		"Inspect": func(ctx context.Context) error { _, err := b.Inspect(ctx, "k"); return err },
		"List":    func(ctx context.Context) error { _, err := b.List(ctx, "", "", 0); return err },
	}
}

func TestHungServerIsUnreachable(t *testing.T) {
	t.Parallel()
	onBothBackends(t, nil, func(t *testing.T, nodes []*servers.Redis) {
		clients := clientsOf(t, nodes, redis.Options{ReadTimeout: patience})
		used, fresh := openBackend(t, clients), openBackend(t, clients)
		lease := mustAcquire(t, used, request("k", "a", time.Minute))
		for _, s := range nodes {
			s.Pause()
			defer s.Resume()
		}
		var wg sync.WaitGroup
		for _, b := range []inspectable{used, fresh} {
			for name, call := range callsOn(b, lease) {
				wg.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), shortTimeout)
					defer cancel()
					if err := call(ctx); !errors.As(err, new(*driver.UnreachableError)) || !errors.Is(err, context.DeadlineExceeded) {
						t.Errorf("%s: %v", name, err)
					}
				})
			}
		}
		wg.Wait()
	})
}
