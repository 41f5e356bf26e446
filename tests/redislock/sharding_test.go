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
	"github.com/go-dlm/dlm/fence"
	"github.com/go-dlm/dlm/fence/redisfence"
	"github.com/go-dlm/dlm/tests/servers"
)

func (p *shardingProxy) client(t *testing.T) *redis.Client {
	c := newClient(redis.Options{Addr: p.addr})
	t.Cleanup(func() { c.Close() })
	return c
}

// concurrently calls f for 0 to n-1 at once, so that the backend batches the calls.
func concurrently(n int, f func(i int)) {
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { f(i) })
	}
	wg.Wait()
}

// multiKeyPaths are the calls that put several locks into one script on a single server.
// Each takes or keeps some locks through b, and checks them one by one through other.
var multiKeyPaths = map[string]func(t *testing.T, b, other *redislock.Backend, prefix string){
	"acquire": func(t *testing.T, b, other *redislock.Backend, prefix string) {
		for _, k := range kinds {
			const locks = 16
			req := func(i int) driver.Request {
				return driver.Request{Key: fmt.Sprint(prefix, k.name, i), Owner: "a", TTL: time.Minute, Mode: k.mode, Limit: k.limit}
			}
			concurrently(locks, func(i int) {
				if _, err := b.Acquire(t.Context(), req(i)); err != nil {
					t.Error(err)
				}
			})
			for i := range locks {
				wantHolders(t, other, req(i).Key, 1)
			}
		}
	},
	"acquire a held key": func(t *testing.T, b, other *redislock.Backend, prefix string) {
		leases := acquireEach(t, other, prefix, 16)
		concurrently(len(leases), func(i int) {
			if _, err := try(t, b, leases[i].Key, "b"); !errors.Is(err, driver.ErrHeld) {
				t.Errorf("%s has a second holder: %v", leases[i].Key, err)
			}
		})
	},
	"multi-lock": func(t *testing.T, b, other *redislock.Backend, prefix string) {
		m, err := dlm.NewManager(unclosed{b}, nil)
		must(t, err)
		defer m.Close(context.Background())
		var keys []string
		for i := range 8 {
			keys = append(keys, fmt.Sprint(prefix, i))
		}
		_, err = dlm.TryMulti(t.Context(), m, keys, time.Minute)
		must(t, err)
		for _, key := range keys {
			wantHolders(t, other, key, 1)
		}
	},
	"extend": func(t *testing.T, b, other *redislock.Backend, prefix string) {
		var batch []driver.Renewal
		for _, lease := range acquireEach(t, other, prefix, 10) {
			lease.TTL = time.Hour
			batch = append(batch, driver.Renewal{Lease: lease})
		}
		b.Extend(t.Context(), batch)
		for _, r := range batch {
			if must(t, r.Err); wantHolders(t, other, r.Lease.Key, 1)[0].Remaining <= time.Minute {
				t.Errorf("%s was not renewed", r.Lease.Key)
			}
		}
	},
	"release and withdraw": func(t *testing.T, b, other *redislock.Backend, prefix string) {
		leases := acquireEach(t, other, prefix, 24)
		concurrently(len(leases), func(i int) {
			if i%3 == 0 {
				leases[i].Token = 0
			}
			if err := b.Release(t.Context(), leases[i]); err != nil {
				t.Error(err)
			}
		})
		for _, lease := range leases {
			wantHolders(t, other, lease.Key, 0)
		}
	},
}

// unclosed keeps a backend open when its manager closes.
type unclosed struct{ *redislock.Backend }

func (unclosed) Close() error { return nil }

func acquireEach(t *testing.T, b driver.Backend, prefix string, n int) (leases []driver.Lease) {
	t.Helper()
	for i := range n {
		leases = append(leases, mustAcquire(t, b, request(fmt.Sprint(prefix, i), "a", time.Minute)))
	}
	return leases
}

func wantHolders(t *testing.T, b driver.Inspector, key string, n int) []driver.HolderInfo {
	t.Helper()
	info, err := b.Inspect(t.Context(), key)
	if err != nil || len(info.Holders) != n {
		t.Fatalf("%s has %d holders, want %d: %v", key, len(info.Holders), n, err)
	}
	return info.Holders
}

func TestShardingProxy(t *testing.T) {
	t.Parallel()
	for _, keyless := range []keylessPolicy{keylessRejected, keylessForwarded, keylessAnswered} {
		t.Run(string(keyless), func(t *testing.T) {
			t.Parallel()
			p := startShardingProxy(t, keyless)
			b, other := backend(t, p.client(t), redislock.Options{}), backend(t, p.client(t), redislock.Options{})
			for name, path := range multiKeyPaths {
				t.Run(name, func(t *testing.T) { path(t, b, other, name) })
			}
			if n := p.mixed.Load(); n > 0 {
				t.Errorf("%d scripts had keys in several slots", n)
			}
			if list, err := b.List(t.Context(), "", "", 0); !errors.Is(err, errors.ErrUnsupported) || !strings.Contains(err.Error(), "proxy") {
				t.Errorf("List returned %d locks: %v", len(list), err)
			}
			_, err := try(t, backend(t, p.client(t), redislock.Options{Replicas: 1}), "acknowledged", "a")
			if wantText(t, err, "proxy"); !errors.Is(err, driver.ErrInvalid) {
				t.Errorf("with Replicas: %v", err)
			}
			expectFinding(t, checkedAt(t, p.addr), "topology", driver.SeverityCritical, "at least 2 servers")
		})
	}
}

// Locks stay exclusive where a survey cannot see the shards: they appear later, or only
// some keys are routed to them.
func TestShardsAfterSurvey(t *testing.T) {
	t.Parallel()
	for layout, route := range map[string]func(string) int{
		"added shard": byHashTag,
		"routing rule": func(key string) int {
			if strings.Contains(key, "%") {
				return 0
			}
			return byHashTag(key)
		},
	} {
		t.Run(layout, func(t *testing.T) {
			t.Parallel()
			p := startShardingProxy(t, keylessForwarded)
			for name, path := range multiKeyPaths {
				t.Run(name, func(t *testing.T) {
					p.routeBy(func(string) int { return 0 })
					b := backend(t, p.client(t), redislock.Options{})
					_, err := b.AcquireAll(t.Context(), []driver.Request{request("x"+name, "x", time.Minute), request("y"+name, "y", time.Minute)})
					must(t, err)
					p.routeBy(route)
					path(t, b, backend(t, p.client(t), redislock.Options{}), name)
				})
			}
		})
	}
}

// Envoy hashes the whole key unless hash tags are enabled.
func TestShardingByWholeKey(t *testing.T) {
	t.Parallel()
	p := startShardingProxy(t, keylessRejected)
	p.routeBy(byWholeKey)
	b, other := backend(t, p.client(t), redislock.Options{}), backend(t, p.client(t), redislock.Options{})
	for name, path := range multiKeyPaths {
		t.Run(name, func(t *testing.T) { path(t, b, other, name) })
	}
}

// A proxy that hides its server gets no shared scripts, even if there is only one.
func TestProxyWithOneServer(t *testing.T) {
	t.Parallel()
	for _, keyless := range []keylessPolicy{keylessRejected, keylessAnswered} {
		p := startShardingProxy(t, keyless)
		p.routeBy(func(string) int { return 0 })
		b := backend(t, p.client(t), redislock.Options{})
		multiKeyPaths["extend"](t, b, b, "k")
		multiKeyPaths["multi-lock"](t, b, b, "multi")
		if n := p.mixed.Load(); n > 0 {
			t.Errorf("%s: %d scripts had keys in several slots", keyless, n)
		}
		if list, err := b.List(t.Context(), "k", "", 0); err != nil || len(list) != 10 {
			t.Errorf("%s: %d of 10 locks are listed: %v", keyless, len(list), err)
		}
		expectFinding(t, checkedAt(t, p.addr), "topology", driver.SeverityUnknown, "a proxy")
	}
}

// hiddenRing is a wrapper in which reflection finds no client.
type hiddenRing struct {
	redis.UniversalClient // nil
	ring                  func() *redis.Ring
}

func (h hiddenRing) Pipeline() redis.Pipeliner { return h.ring().Pipeline() }

func (h hiddenRing) Process(ctx context.Context, cmd redis.Cmder) error {
	return h.ring().Process(ctx, cmd)
}

func TestHiddenRing(t *testing.T) {
	t.Parallel()
	nodes := servers.StartMasters(t, 2, nil)
	ring := redis.NewRing(&redis.RingOptions{Addrs: map[string]string{"a": nodes[0].Addr(), "b": nodes[1].Addr()}})
	defer ring.Close()
	b := backend(t, hiddenRing{ring: func() *redis.Ring { return ring }}, redislock.Options{})
	for name, path := range multiKeyPaths {
		t.Run(name, func(t *testing.T) { path(t, b, b, name) })
	}
}

func TestFenceBehindShardingProxy(t *testing.T) {
	t.Parallel()
	p := startShardingProxy(t, keylessRejected)
	script, err := redisfence.NewScript("return 1")
	must(t, err)
	guard, err := redisfence.New(p.client(t), nil)
	must(t, err)
	must(t, guard.Set(t.Context(), "account", "v", 2, 0))
	for i := range 8 {
		if err := guard.Run(t.Context(), script, []string{fmt.Sprint("{account}", i)}, nil, "account", 1).Err(); !errors.Is(err, fence.ErrStale) {
			t.Errorf("a stale token, with the resource's hash tag: %v", err)
		}
		if err := guard.Run(t.Context(), script, []string{fmt.Sprint(i)}, nil, "account", 1).Err(); !errors.Is(err, dlm.ErrInvalid) {
			t.Errorf("a stale token, with another hash tag: %v", err)
		}
	}
}
