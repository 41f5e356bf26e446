package redislock_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

func cluster(c *servers.Cluster) func(dialer) redis.UniversalClient {
	return func(dial dialer) redis.UniversalClient {
		return redis.NewClusterClient(&redis.ClusterOptions{Addrs: c.Addrs(), Dialer: dial})
	}
}

// TestClusterWithoutFailover runs the tests that can share a cluster.
func TestClusterWithoutFailover(t *testing.T) {
	t.Parallel()
	c := &clusterTest{Cluster: servers.StartCluster(t, 3, 0), prefix: newPrefix()}
	c.opts.Prefix = c.prefix
	t.Run("several slots", func(t *testing.T) { testSeveralSlots(t, c.Cluster) })
	t.Run("keys", func(t *testing.T) { testKeys(t, c) })
	t.Run("wrapped client", func(t *testing.T) { testWrappedCluster(t, c.Cluster) })
	t.Run("blocked pool", func(t *testing.T) {
		small := redis.NewClusterClient(&redis.ClusterOptions{Addrs: c.Addrs(), PoolSize: smallPool})
		testBlockedPool(t, []redis.UniversalClient{small}, []*servers.Redis{c.PrimaryOf(c.Slot("pool"))})
	})
	for _, k := range kinds {
		t.Run("migrating "+k.name, func(t *testing.T) {
			testMigratingSlot(t, c, driver.Request{Key: k.name, Owner: "a", TTL: time.Minute, Mode: k.mode, Limit: k.limit})
		})
	}
}

// A wrapped cluster client lists the locks of all nodes.
func testWrappedCluster(t *testing.T, c *servers.Cluster) {
	wrapped := struct{ redis.UniversalClient }{cluster(c)(nil)}
	defer wrapped.Close()
	b := backend(t, wrapped, redislock.Options{Prefix: newPrefix()})
	const locks = 20
	for i := range locks {
		mustAcquire(t, b, request(fmt.Sprint(i), "a", time.Minute))
	}
	if list, err := b.List(t.Context(), "", "", 0); err != nil || len(list) != locks {
		t.Errorf("%d of %d locks are listed: %v", len(list), locks, err)
	}
}

// Locks in different slots cannot be granted in one step. They are refused as such, and
// taken one by one.
func testSeveralSlots(t *testing.T, c *servers.Cluster) {
	h := harness(t, cluster(c), redislock.Options{})
	b := h.Open(t)
	defer b.Close()
	reqs := []driver.Request{
		{Key: "a", Owner: "1", TTL: time.Minute, Limit: 1}, {Key: "b", Owner: "2", TTL: time.Minute, Limit: 1},
	}
	if leases, err := b.(driver.MultiAcquirer).AcquireAll(t.Context(), reqs); !errors.Is(err, errors.ErrUnsupported) {
		t.Fatalf("locks in different slots: %v, %v", leases, err)
	}
	m, err := dlm.NewManager(h.Open(t), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close(context.Background())
	for _, acquire := range []func(context.Context, dlm.LockManager, []string, time.Duration) (*dlm.MultiLock, error){
		dlm.TryMulti, dlm.AcquireMulti,
	} {
		l, err := acquire(t.Context(), m, []string{"a", "b", "c", "d"}, time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		if err := l.Release(t.Context()); err != nil {
			t.Error(err)
		}
	}
}

// clusterTest is a cluster and the options of its clients.
type clusterTest struct {
	*servers.Cluster
	prefix string
	opts   redislock.Options
}

// slotOf returns the slot of a lock whose key needs no escaping.
func (c *clusterTest) slotOf(key string) int { return c.Slot(record(c.prefix, key)) }

// newGatedClusterClient returns a client that dials a node only after it has set the
// node up. With RouteByLatency, go-redis 9.23 pings a new node while it still writes to
// the node's client, which is a data race.
func newGatedClusterClient(opts *redis.ClusterOptions) *redis.ClusterClient {
	var settingUp sync.RWMutex
	opts.NewClient = func(o *redis.Options) *redis.Client {
		settingUp.Lock()
		return redis.NewClient(o)
	}
	opts.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
		settingUp.RLock()
		defer settingUp.RUnlock()
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
	c := redis.NewClusterClient(opts)
	c.OnNewNode(func(*redis.Client) { settingUp.Unlock() })
	return c
}

// All of a lock's records must be in one slot, whatever is in its key. Clients
// that are told to read from replicas must not do so for locks.
func testKeys(t *testing.T, c *clusterTest) {
	var replicas []*servers.Redis
	for _, r := range c.Nodes {
		if r.Role() == "slave" {
			replicas = append(replicas, r)
			r.MustDo("CONFIG", "RESETSTAT")
		}
	}
	for _, o := range []redis.ClusterOptions{{}, {ReadOnly: true, RouteRandomly: true}, {ReadOnly: true, RouteByLatency: true}} {
		o.Addrs = c.Addrs()
		m := manage(t, newGatedClusterClient(&o), c.opts)
		var locks []*dlm.Lock
		for _, key := range []string{"a{b}c", "{", "}", "{}", "{}x", "%7D", "%", "x}y{z", "{{a}}", "é", "\x00", " "} {
			shared, err := m.Acquire(t.Context(), key, longTTL, &dlm.AcquireOptions{Shared: true})
			if err != nil {
				t.Fatal(err)
			}
			w := wait(t, m, key)
			drop(t, shared)
			locks = append(locks, w.granted(t))
		}
		goOn(t, m, locks...)
		for _, l := range locks {
			drop(t, l)
		}
	}
	for _, r := range replicas {
		if n := r.Commands(); n["eval"]+n["evalsha"] > 0 {
			t.Errorf("a replica was asked: %v", n)
		}
	}
	// A client of one server does not find the others.
	b := backend(t, client(t, c.Nodes[0]), c.opts)
	refused := 0
	for i := range 20 {
		if _, err := try(t, b, fmt.Sprint("k", i), "o"); err != nil {
			refused++
			wantProblem(t, err, redislock.ProblemCluster)
		}
	}
	if refused == 0 {
		t.Error("no key is elsewhere")
	}
}

// A client of one server serves a cluster that has no other.
func TestClusterOfOne(t *testing.T) {
	t.Parallel()
	c := servers.StartCluster(t, 1, 0)
	b := backend(t, client(t, c.Nodes[0]), redislock.Options{})
	batch := make([]driver.Renewal, 100)
	for i := range batch {
		lease, err := try(t, b, fmt.Sprint("k", i), "o")
		if err != nil {
			t.Fatal(err)
		}
		lease.TTL = time.Hour
		batch[i].Lease = lease
	}
	batch[50].Lease.Token++
	for range 2 {
		b.Extend(t.Context(), batch)
		for i := range batch {
			if err := batch[i].Err; (err == nil) != (i != 50) || i == 50 && !errors.Is(err, driver.ErrLost) {
				t.Errorf("renewal %d: %v", i, err)
			}
		}
	}
	infos, err := b.List(t.Context(), "k", "", 0)
	if err != nil || len(infos) != len(batch) {
		t.Errorf("%d keys are listed: %v", len(infos), err)
	}
	for _, info := range infos {
		if len(info.Holders) != 1 || info.Key != "k50" && info.Holders[0].Remaining < 50*time.Minute {
			t.Errorf("%q is held by %+v", info.Key, info.Holders)
		}
	}
}
