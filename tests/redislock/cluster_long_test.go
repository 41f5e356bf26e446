//go:build long

package redislock_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestConformanceCluster(t *testing.T) {
	t.Parallel()
	c := servers.StartCluster(t, 3, 3)
	drivertest.Run(t, func(t *testing.T) *drivertest.Harness {
		return together(c, slower(harness(t, cluster(c), redislock.Options{})))
	})
}

func TestConformanceClusterAcknowledged(t *testing.T) {
	t.Parallel()
	c := servers.StartCluster(t, 3, 3)
	drivertest.Run(t, func(t *testing.T) *drivertest.Harness {
		return together(c, slower(harness(t, cluster(c), redislock.Options{Replicas: 1})))
	})
}

// together has a harness take keys of one slot where they are to be granted together.
func together(c *servers.Cluster, h *drivertest.Harness) *drivertest.Harness {
	h.Together = func(n int) []string {
		keys := []string{"k"}
		for i := 0; len(keys) < n; i++ {
			if key := fmt.Sprint("k", i); c.Slot(key) == c.Slot("k") {
				keys = append(keys, key)
			}
		}
		return keys
	}
	return h
}

// TestCluster changes a cluster while locks are held, waited for and queued,
// without acknowledgements and with.
func TestCluster(t *testing.T) {
	t.Parallel()
	for replicas := range 2 {
		t.Run(fmt.Sprintf("%d replicas", replicas), func(t *testing.T) {
			t.Parallel()
			c := &clusterTest{Cluster: servers.StartCluster(t, 3, 3), prefix: newPrefix()}
			c.opts = redislock.Options{Prefix: c.prefix, Replicas: replicas}
			t.Run("keys", func(t *testing.T) { testKeys(t, c) })
			t.Run("migration", func(t *testing.T) { testMigration(t, c) })
			t.Run("promotion", func(t *testing.T) {
				testChange(t, c, func(primary *servers.Redis) func() {
					c.Failover(c.ReplicaOf(primary))
					return func() {}
				})
			})
			t.Run("kill", func(t *testing.T) {
				testChange(t, c, func(primary *servers.Redis) func() {
					primary.Kill()
					return primary.Restart
				})
			})
			t.Run("subscription", func(t *testing.T) { testSubscription(t, c) })
			t.Run("hang", func(t *testing.T) { testHang(t, c) })
			t.Run("stop", func(t *testing.T) {
				testChange(t, c, func(primary *servers.Redis) func() {
					primary.Pause()
					return primary.Resume
				})
			})
		})
	}
}

// keysOn returns keys of locks that are kept by a node, with this beginning.
func (c *clusterTest) keysOn(primary *servers.Redis, begin string, n int) (keys []string) {
	for i := 0; len(keys) < n; i++ {
		if key := fmt.Sprint(begin, i); c.PrimaryOf(c.slotOf(key)) == primary {
			keys = append(keys, key)
		}
	}
	return keys
}

func testMigration(t *testing.T, c *clusterTest) {
	a, b := c.open(t), c.open(t)
	slot := c.slotOf("moving")
	from := c.PrimaryOf(slot)
	to := c.Nodes[0]
	if from == to {
		to = c.Nodes[1]
	}
	held := take(t, a, "moving")
	first, second := wait(t, b, "moving"), wait(t, a, "moving")

	// Halfway, the slot is with neither of them. A lock that is held goes on.
	finish := c.BeginMigration(slot, to)
	before := held.Deadline()
	eventually(t, "the lock is renewed halfway", func() bool { return held.Err() != nil || held.Deadline().After(before) })
	if err := held.Err(); err != nil {
		t.Fatal(err)
	}
	finish()
	goOn(t, a, held)
	released := time.Now()
	drop(t, held)
	drop(t, first.granted(t))
	held = second.granted(t)
	t.Logf("two waiters within %v", time.Since(released))
	passesOn(t, a, b, "moved")

	// And back at one go, with a lock that was queued for.
	third := wait(t, b, "moving")
	c.MigrateSlot(slot, from)
	goOn(t, a, held)
	drop(t, held)
	drop(t, third.granted(t))
	c.WaitReady()
}

// testChange replaces a primary, and checks that locks go on, on this node and
// on the others.
func testChange(t *testing.T, c *clusterTest, fail func(primary *servers.Redis) (mend func())) {
	a, b := c.open(t), c.open(t)
	primary := c.PrimaryOf(0)
	keys := c.keysOn(primary, "held", 7)
	slot := c.slotOf(keys[0])
	var held, others []*dlm.Lock
	for _, key := range keys[1:] {
		held = append(held, take(t, a, key))
	}
	lossy := takeFor(t, a, keys[0], lossyTTL)
	// Those on other nodes have no time to lose.
	for _, key := range c.keysOn(c.PrimaryOf(16383), "other", 6) {
		others = append(others, takeFor(t, a, key, 2*time.Second))
	}
	goOn(t, a, held...)
	after, during := wait(t, b, held[0].Key), wait(t, b, lossy.Key)
	var book ledger
	stop := book.work(t, 6, c.open(t), c.open(t))
	book.progress(t, time.Now())
	inStep(t, primary, 1)

	start := time.Now()
	mend := fail(primary)
	var wg sync.WaitGroup
	wg.Go(func() { drop(t, lossy) })
	c.WaitPrimary(slot, primary)
	replaced := time.Since(start)
	if c.opts.Replicas > 0 {
		// While there is no replica, nothing is acknowledged.
		mend()
	}
	goOn(t, a, held[1:]...)
	renewed := time.Since(start)
	l := during.granted(t)
	served := l.AcquiredAt.Sub(start)
	dropUnsure(t, l, c.opts.Replicas)
	wg.Wait()
	released := time.Now()
	drop(t, held[0])
	drop(t, after.granted(t))
	t.Logf("replaced after %v, renewed after %v, a waiter whose holder released meanwhile was served after %v, another within %v of a release",
		replaced, renewed, served, time.Since(released))
	book.progress(t, start)
	passesOn(t, a, b, keys[0])
	mend()
	c.WaitReady()
	passesOn(t, a, b, keys[0])
	goOn(t, a, append(held[1:], others...)...)
	for _, l := range append(held[1:], others...) {
		drop(t, l)
	}
	stop()
	overlaps := book.overlaps(t)
	t.Logf("%d grants, %d lost, %d overlaps %v", book.grants.Load(), book.lost.Load(), len(overlaps), overlaps)
	if c.opts.Replicas > 0 && len(overlaps) > 0 {
		t.Error("granted twice")
	}
}

// A subscription finds another node when its own has died, though nothing else
// is asked of that one.
func testSubscription(t *testing.T, c *clusterTest) {
	client := cluster(c.Cluster)(nil)
	t.Cleanup(func() { client.Close() })
	b := backend(t, client, c.opts)
	primary := c.PrimaryOf(0)
	manager := ""
	for i := 0; manager == "" || c.PrimaryOf(c.Slot(c.prefix+"!"+manager)) != primary; i++ {
		manager = fmt.Sprint("m", i)
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	up := make(chan struct{}, 100)
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			_ = b.Listen(ctx, manager, func(driver.Event) { up <- struct{}{} }) // it ends with its node
		}
	})
	defer wg.Wait()
	defer cancel()
	await := func() {
		t.Helper()
		select {
		case <-up:
		case <-ctx.Done():
			t.Fatal("the subscription does not stand")
		}
	}
	await()
	primary.Kill()
	await()
	cancel()
	wg.Wait()
	primary.Restart()
	c.WaitReady()
}

// A node that hangs does not hold up calls to others, and makes the clients look
// for one that has taken its place.
func testHang(t *testing.T, c *clusterTest) {
	primary, other := c.PrimaryOf(0), c.PrimaryOf(16383)
	hung, well := c.keysOn(primary, "hung", 10), c.keysOn(other, "well", 10)
	// One of them may ask the very node that hangs who has taken its place.
	var clients []*redislock.Backend
	for range 4 {
		client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: c.Addrs(), ReadTimeout: 2 * patience})
		t.Cleanup(func() { client.Close() })
		b := backend(t, client, c.opts)
		for _, key := range []string{hung[0], well[0]} {
			// A replica that has just been started anew acknowledges half a second late.
			eventually(t, "a grant is acknowledged", func() bool {
				lease, err := try(t, b, key, "o")
				if err == nil {
					err = b.Release(t.Context(), lease)
				}
				return err == nil
			})
		}
		clients = append(clients, b)
	}
	looks := func() (n int64) {
		for _, r := range c.Nodes {
			if r != primary {
				n += r.Commands()["cluster|slots"]
			}
		}
		return n
	}
	before := looks()
	primary.Pause()
	ctx, cancel := context.WithCancel(t.Context())
	var rest, answered sync.WaitGroup
	defer rest.Wait()
	defer cancel()
	for i, b := range clients {
		for k := range hung {
			ask := func(ctx context.Context, key string) error {
				_, err := b.Acquire(ctx, driver.Request{Key: key, Owner: fmt.Sprint(i), TTL: time.Minute, Limit: 1 + len(clients)})
				return err
			}
			rest.Go(func() { _ = ask(ctx, hung[k]) })
			answered.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, patience)
				defer cancel()
				if err := ask(ctx, well[k]); err != nil {
					t.Errorf("a node that is well: %v", err)
				}
			})
		}
	}
	answered.Wait()
	eventually(t, "a client looks for another node", func() bool { return looks() > before })
	cancel()
	primary.Resume()
	rest.Wait()
	c.WaitReady()
}

func TestCheckCluster(t *testing.T) {
	t.Parallel()
	c := servers.StartCluster(t, 3, 3)
	findings := checked(t, cluster(c)(nil), nil)
	expectWorst(t, findings, driver.SeverityWarning)
	for _, name := range []string{"connection", "rights", "channels", "cluster", "eviction"} {
		var got []string
		for _, f := range findings {
			if f.Check == name && f.Severity == driver.SeverityOK {
				got = append(got, f.Server)
			}
		}
		slices.Sort(got)
		want := c.Addrs()[:3]
		slices.Sort(want)
		if !slices.Equal(got, want) {
			t.Errorf("%s is good on %v, want %v:\n%s", name, got, want, showFindings(findings))
		}
	}
	expectFinding(t, findings, "clock", driver.SeverityOK, "6 servers")
	for _, s := range c.Nodes {
		if keys := s.MustDo("DBSIZE"); keys != int64(0) {
			t.Errorf("%v keys are left behind on %s", keys, s.Addr())
		}
	}

	// Rights may differ from node to node.
	for _, s := range c.Nodes {
		s.MustDo("ACL", "SETUSER", "app", "reset", "on", ">secret", "~*", "&*", "+@all")
	}
	odd := c.Nodes[1]
	odd.MustDo("ACL", "SETUSER", "app", "-hset")
	findings = checked(t, redis.NewClusterClient(&redis.ClusterOptions{
		Addrs: c.Addrs(), Username: "app", Password: "secret",
	}), nil)
	if f := expectFinding(t, findings, "rights", driver.SeverityCritical, "HSET: "); f.Server != odd.Addr() {
		t.Errorf("names %q, want %q", f.Server, odd.Addr())
	}

	expectFinding(t, checkedAt(t, c.Nodes[0].Addr()), "cluster", driver.SeverityCritical, "redis.NewClusterClient")
}

func TestCheckClusterWithHoles(t *testing.T) {
	t.Parallel()
	c := servers.StartCluster(t, 3, 0, "--cluster-node-timeout", "1000")
	client := cluster(c)(nil)
	if err := client.Ping(t.Context()).Err(); err != nil {
		t.Fatal(err)
	}
	c.Nodes[2].Kill()
	eventually(t, "the slots fail", func() bool {
		return strings.Contains(fmt.Sprint(c.Nodes[0].MustDo("CLUSTER", "INFO")), "cluster_slots_fail:5")
	})
	findings := checked(t, client, nil)
	expectFinding(t, findings, "cluster", driver.SeverityCritical, "of 16384 slots")
}

func (c *clusterTest) open(t *testing.T) *dlm.Manager {
	return manage(t, cluster(c.Cluster)(nil), c.opts)
}
