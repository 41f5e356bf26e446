package redislock_test

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

const marker = "dlm:{%}:p"

// safe has a pause that outlasts the test, unless the test ends it.
var safe = redislock.Options{SafeFailover: true, MaxTTL: time.Hour, ReplicaTimeout: ackTimeout}

// impatient is for calls that no majority can acknowledge.
var impatient = redislock.Options{SafeFailover: true, MaxTTL: time.Hour, ReplicaTimeout: missingAckTimeout}

// group is a primary and its replicas, which the test promotes itself.
type group struct {
	*testing.T
	nodes []*servers.Redis // the first primary first
}

func startGroup(t *testing.T, replicas int) group {
	primary := servers.StartRedis(t, nil)
	g := group{t, append([]*servers.Redis{primary}, servers.StartMasters(t, replicas, &servers.RedisConfig{ReplicaOf: primary})...)}
	inStep(t, primary, replicas)
	return g
}

// startOpenGroup returns a group whose first pause is over, and a backend that knows it.
func startOpenGroup(t *testing.T, replicas int) (group, *redislock.Backend) {
	g := startGroup(t, replicas)
	b := g.backend(0, safe)
	g.endPause(0, b)
	inStep(t, g.nodes[0], replicas)
	return g, b
}

func (g group) backend(node int, opts redislock.Options) *redislock.Backend {
	return backend(g.T, client(g.T, g.nodes[node]), opts)
}

// endPause checks that a pause is running, and backdates it.
func (g group) endPause(node int, b *redislock.Backend) {
	g.Helper()
	wantPause(g.T, b, "for another")
	g.nodes[node].MustDo("HSET", marker, "since", "0")
	grant(g.T, b, "free")
}

// wantMembers checks the list in a primary's marker.
func (g group) wantMembers(primary int, members ...int) {
	g.Helper()
	var want []string
	for _, node := range members {
		want = append(want, g.nodes[node].Addr())
	}
	got := strings.Fields(fmt.Sprint(g.nodes[primary].MustDo("HGET", marker, "members")))
	if !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
		g.Errorf("the members are %v, want %v", got, want)
	}
}

func wantPause(t *testing.T, b *redislock.Backend, text string) {
	t.Helper()
	if _, err := try(t, b, "free", "o"); !problem(err, redislock.ProblemFailover, driver.ErrNotApplied) || !strings.Contains(err.Error(), text) {
		t.Fatalf("got %v, want a pause with %q", err, text)
	}
}

// promote makes a node a primary, and waits until the followers are its replicas.
func (g group) promote(node int, followers ...int) {
	g.Helper()
	g.nodes[node].MustDo("REPLICAOF", "NO", "ONE")
	for _, f := range followers {
		g.follow(f, node)
	}
	eventually(g.T, "the replicas are online", func() bool {
		return strings.Count(fmt.Sprint(g.nodes[node].MustDo("INFO", "replication")), "state=online") == len(followers)
	})
	if len(followers) > 0 {
		inStep(g.T, g.nodes[node], len(followers))
	}
}

func (g group) follow(node, primary int) {
	g.nodes[node].MustDo("REPLICAOF", "127.0.0.1", fmt.Sprint(g.nodes[primary].Port()))
}

// lag stops a replica's replication while it keeps responding.
func lag(replica *servers.Redis) {
	replica.MustDo("CONFIG", "SET", "masteruser", "nobody")
	replica.MustDo("CONFIG", "SET", "masterauth", "wrong")
	replica.MustDo("CLIENT", "KILL", "TYPE", "master")
}

func TestSafeFailoverPauses(t *testing.T) {
	t.Parallel()
	// Each event returns the primary after it. The backend has been using node 0.
	for name, event := range map[string]func(g group, b *redislock.Backend) int{
		"failover": func(g group, _ *redislock.Backend) int {
			g.promote(1, 0, 2)
			return 1
		},
		"two failovers in a row": func(g group, _ *redislock.Backend) int {
			g.promote(1, 0, 2)
			wantPause(g.T, g.backend(1, safe), "for another")
			g.nodes[1].MustDo("HSET", marker, "since", "0")
			inStep(g.T, g.nodes[1], 2)
			g.promote(2, 0, 1)
			return 2
		},
		"failover back": func(g group, _ *redislock.Backend) int {
			g.promote(1, 0, 2)
			g.promote(0, 1, 2)
			return 0
		},
		"failover back to a primary that was never demoted": func(g group, _ *redislock.Backend) int {
			g.promote(1, 2)
			g.endPause(1, g.backend(1, safe))
			g.promote(0, 1, 2)
			return 0
		},
		"failover back, with a replica that catches up through the other": func(g group, _ *redislock.Backend) int {
			g.promote(1, 2)
			g.endPause(1, g.backend(1, safe))
			g.follow(1, 0)
			replid := regexp.MustCompile(`master_replid:\w+`).FindString(fmt.Sprint(g.nodes[0].MustDo("INFO", "replication")))
			eventually(g.T, "node 2 has the data of node 0", func() bool {
				info := fmt.Sprint(g.nodes[2].MustDo("INFO", "replication"))
				return strings.Contains(info, replid) && strings.Contains(info, "master_link_status:up")
			})
			g.promote(0, 1, 2)
			return 0
		},
		"restart without data": func(g group, _ *redislock.Backend) int {
			g.nodes[0].Kill()
			g.nodes[0].Restart()
			g.promote(0, 1, 2)
			return 0
		},
		"new replication ID without a failover": func(g group, _ *redislock.Backend) int {
			g.nodes[0].MustDo("DEBUG", "CHANGE-REPL-ID")
			return 0
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g, old := startOpenGroup(t, 2)
			before := grant(t, old, "free")
			inStep(t, g.nodes[0], 2)
			primary := event(g, old)
			if primary == 0 {
				header := func() any { return g.nodes[0].MustDo("HGET", record("dlm:", "free"), "h") }
				earlier := header()
				wantPause(t, old, "for another")
				if header() != earlier {
					t.Error("the script has granted the key in the new term, and the client had to take that back")
				}
			}
			b := g.backend(primary, safe)
			g.endPause(primary, b)
			if after := grant(t, b, "free"); after.Token <= before.Token {
				t.Errorf("token %d after %d", after.Token, before.Token)
			}
		})
	}
}

// Until a majority follows the new primary, the old one can still grant.
func TestSafeFailoverPauseBeginsWithMajority(t *testing.T) {
	t.Parallel()
	g, old := startOpenGroup(t, 2)
	g.promote(1)
	wantPause(t, g.backend(1, impatient), "no majority follows it yet (it has no replica")
	lease := mustAcquire(t, old, request("k", "a", time.Minute))
	g.promote(1, 2)
	wantPause(t, g.backend(1, safe), "for another")
	wantProblem(t, renew(t.Context(), g.backend(0, impatient), lease), redislock.ProblemAcknowledgement)
}

// A replica that returns from another primary while a grant waits for it does not confirm that grant.
func TestSafeFailoverBackDuringWait(t *testing.T) {
	t.Parallel()
	g, old := startOpenGroup(t, 2)
	g.promote(1, 2)
	b := g.backend(1, safe)
	g.endPause(1, b)
	mustAcquire(t, b, request("k", "a", time.Minute))
	result := make(chan error, 1)
	go func() { _, err := try(t, old, "k", "b"); result <- err }()
	eventually(t, "the old primary has granted the key", func() bool { return len(result) > 0 || g.nodes[0].MustDo("EXISTS", "dlm:{k}") == int64(1) })
	g.follow(2, 0)
	wantProblem(t, <-result, redislock.ProblemFailover)
}

func TestSafeFailoverDuringPause(t *testing.T) {
	t.Parallel()
	g, old := startOpenGroup(t, 2)
	// Each step would hand its key to a waiting reader.
	steps := map[string]func(*redislock.Backend, driver.Lease) error{
		"release":   func(b *redislock.Backend, l driver.Lease) error { return b.Release(t.Context(), l) },
		"withdraw":  func(b *redislock.Backend, l driver.Lease) error { l.Token = 0; return b.Release(t.Context(), l) },
		"downgrade": func(b *redislock.Backend, l driver.Lease) error { return b.Downgrade(t.Context(), l) },
		"force": func(b *redislock.Backend, l driver.Lease) error {
			_, err := b.ForceRelease(t.Context(), l.Key, 0)
			return err
		},
	}
	leases := map[string]driver.Lease{}
	for key := range steps {
		leases[key] = mustAcquire(t, old, request(key, "holder", time.Minute))
	}
	inStep(t, g.nodes[0], 2)
	g.promote(1, 0, 2)
	opts := safe
	opts.LivenessWindow = time.Hour
	b := g.backend(1, opts)
	reader := func(key string) driver.Request {
		return driver.Request{Key: key, Owner: "reader", TTL: time.Minute, Mode: driver.Shared, Limit: 1, Enqueue: true}
	}
	for key, step := range steps {
		must(t, renew(t.Context(), b, leases[key]))
		if _, err := try(t, b, key, "holder"); !problem(err, redislock.ProblemFailover, driver.ErrNotApplied) {
			t.Errorf("%s: a repeated acquisition: %v", key, err)
		}
		if _, err := try(t, b, key, "other"); !errors.Is(err, driver.ErrHeld) {
			t.Errorf("%s: a held key: %v", key, err)
		}
		for _, do := range []func() error{func() error { return nil }, func() error { return step(b, leases[key]) }} {
			must(t, do())
			_, err := b.Acquire(t.Context(), reader(key))
			if held, ok := errors.AsType[*driver.HeldError](err); !ok || held.Position != 1 || !strings.Contains(err.Error(), "paused") {
				t.Errorf("%s: the waiter got %v", key, err)
			}
		}
	}
	m, err := dlm.NewManager(unclosed{b}, &dlm.LockConfig{MaxRetries: 1, RetryInterval: time.Millisecond})
	must(t, err)
	defer m.Close(context.Background())
	_, err = dlm.TryMulti(t.Context(), m, []string{"x", "y"}, time.Minute)
	wantProblem(t, err, redislock.ProblemFailover)
	expectFinding(t, checked(t, client(t, g.nodes[1]), &safe), "failover", driver.SeverityWarning, "paused for another")

	g.endPause(1, b)
	for key := range steps {
		mustAcquire(t, b, reader(key))
	}
	_, err = dlm.TryMulti(t.Context(), m, []string{"x", "y"}, time.Minute)
	must(t, err)
}

func TestSafeFailoverRenewalBeginsPause(t *testing.T) {
	t.Parallel()
	g, b := startOpenGroup(t, 2)
	lease := mustAcquire(t, b, request("k", "a", time.Minute))
	g.nodes[0].MustDo("DEBUG", "CHANGE-REPL-ID")
	eventually(t, "the pause begins", func() bool {
		must(t, renew(t.Context(), b, lease))
		since := g.nodes[0].MustDo("HGET", marker, "since")
		return since != "0" && since != ""
	})
}

func TestSafeFailoverReplicaDown(t *testing.T) {
	t.Parallel()
	g, b := startOpenGroup(t, 2)
	lease := mustAcquire(t, b, request("k", "a", time.Hour))
	works := func() {
		t.Helper()
		grant(t, b, "free")
		must(t, renew(t.Context(), b, lease))
	}
	expectFinding(t, checked(t, client(t, g.nodes[0]), &safe), "failover", driver.SeverityOK, "2 of 3 servers")
	for _, replica := range g.nodes[1:] {
		replica.Kill()
		works()
		replica.Restart() // and is fully synchronized
		inStep(t, g.nodes[0], 2)
		works()
	}
}

// A replica that died without closing its connection does not count besides its replacement.
func TestSafeFailoverReplicaReplaced(t *testing.T) {
	t.Parallel()
	g, b := startOpenGroup(t, 2)
	g.nodes[2].Pause()
	silent := regexp.MustCompile(`lag=([4-9]|\d\d)`)
	eventually(t, "the replica is silent", func() bool { return silent.MatchString(fmt.Sprint(g.nodes[0].MustDo("INFO", "replication"))) })
	servers.StartRedis(t, &servers.RedisConfig{ReplicaOf: g.nodes[0]})
	inStep(t, g.nodes[0], 2)
	grant(t, b, "free")
	g.wantMembers(0, 0, 1, 2)
}

// The majority follows the size of the group, and does not shrink with it.
func TestSafeFailoverMajority(t *testing.T) {
	t.Parallel()
	g, b := startOpenGroup(t, 3)
	lease := mustAcquire(t, b, request("k", "a", time.Hour))
	inStep(t, g.nodes[0], 3)
	g.nodes[0].Kill()
	g.promote(1, 2, 3)
	g.endPause(1, g.backend(1, safe))
	g.nodes[3].Kill()
	b = g.backend(1, impatient)
	_, err := try(t, b, "free", "o")
	wantText(t, err, "of 2 replicas")
	wantText(t, renew(t.Context(), b, lease), "of 2 replicas")
	expectFinding(t, checked(t, client(t, g.nodes[1]), &safe), "failover", driver.SeverityCritical, "3 of 4 servers")
}

func TestSafeFailoverRefusals(t *testing.T) {
	t.Parallel()
	g, b := startOpenGroup(t, 1)
	tooLong := request("long", "a", time.Hour+1)
	_, acquireErr := b.Acquire(t.Context(), tooLong)
	_, allErr := b.AcquireAll(t.Context(), []driver.Request{request("short", "b", time.Hour), tooLong})
	batch := []driver.Renewal{{Lease: mustAcquire(t, b, request("a", "a", time.Hour))}, {Lease: mustAcquire(t, b, request("b", "b", time.Hour))}}
	batch[1].Lease.TTL++
	b.Extend(t.Context(), batch)
	must(t, batch[0].Err)
	for _, err := range []error{acquireErr, allErr, batch[1].Err} {
		if wantText(t, err, "max_ttl"); !errors.Is(err, driver.ErrInvalid) {
			t.Errorf("got %v, want ErrInvalid", err)
		}
	}

	for _, command := range []string{"INFO", "WAIT"} {
		c := without(g.nodes[0], "-"+command)
		_, err := try(t, backend(t, c, safe), "free", "o")
		if wantText(t, err, command); !problem(err, redislock.ProblemPermission, driver.ErrInvalid) {
			t.Errorf("without %s: %v", command, err)
		}
		check := map[string]string{"INFO": "failover", "WAIT": "rights"}[command]
		expectFinding(t, checked(t, c, &safe), check, driver.SeverityCritical, command)
	}
}

// shortPause is waited out. Tests assert only that nothing is granted too early.
var shortPause = redislock.Options{SafeFailover: true, MaxTTL: 2 * time.Second}

// hold waits for a lock with the longest TTL.
func hold(t *testing.T, c redis.UniversalClient, key string) *dlm.Lock {
	t.Helper()
	return takeFor(t, manage(t, c, shortPause), key, shortPause.MaxTTL)
}

// wantSuccessor checks that a lock had ended when the next one was granted.
func wantSuccessor(t *testing.T, first, next *dlm.Lock) {
	t.Helper()
	if left := time.Until(first.Deadline()); left > 0 && first.Err() == nil {
		t.Errorf("two holders: the first has %v left", left)
	}
	if next.Token <= first.Token {
		t.Errorf("token %d after %d", next.Token, first.Token)
	}
}

// startSentinelTrio returns sentinels that can promote only the second of three servers.
func startSentinelTrio(t *testing.T) *servers.Sentinels {
	s := servers.StartSentinel(t, &servers.SentinelConfig{Replicas: 2, DefaultTimeouts: true, DefaultTimers: true})
	s.Servers[2].MustDo("CONFIG", "SET", "replica-priority", "0")
	s.Servers[2].MustDo("CLIENT", "KILL", "TYPE", "normal") // sentinels send INFO when they reconnect
	for _, sentinel := range s.Sentinels {
		eventually(t, "the sentinel knows the priority", func() bool {
			return strings.Contains(fmt.Sprint(sentinel.MustDo("SENTINEL", "REPLICAS", s.MasterName)), "slave-priority 0")
		})
	}
	return s
}

// After SENTINEL FAILOVER the old primary accepts writes for some seconds.
func TestSafeFailoverSentinelOldPrimaryRuns(t *testing.T) {
	t.Parallel()
	s := startSentinelTrio(t)
	first := hold(t, client(t, s.Servers[0]), "k")
	s.Failover()
	wantSuccessor(t, first, hold(t, failover(s)(nil), "k"))
}

func TestSafeFailoverSentinelLaggingReplica(t *testing.T) {
	t.Parallel()
	s := startSentinelTrio(t)
	hold(t, failover(s)(nil), "first use")
	lag(s.Servers[1])
	first := hold(t, client(t, s.Servers[0]), "k")
	if s.Failover().MustDo("EXISTS", "dlm:{k}") != int64(0) {
		t.Fatal("the promoted replica has the lock")
	}
	wantSuccessor(t, first, hold(t, failover(s)(nil), "k"))
	expectFinding(t, checked(t, failover(s)(nil), nil), "failover", driver.SeverityWarning, "failover=safe")
}

func TestSafeFailoverCluster(t *testing.T) {
	t.Parallel()
	c := &clusterTest{Cluster: servers.StartCluster(t, 2, 4, "--cluster-node-timeout", "15000"), prefix: "dlm:"}
	connect := func() redis.UniversalClient {
		client := cluster(c.Cluster)(nil)
		t.Cleanup(func() { client.Close() })
		return client
	}
	old, elsewhere := c.PrimaryOf(c.slotOf("free")), "0"
	for i := 1; c.PrimaryOf(c.slotOf(elsewhere)) == old; i++ {
		elsewhere = fmt.Sprint(i)
	}
	other := c.PrimaryOf(c.slotOf(elsewhere))
	b := backend(t, connect(), safe)
	endPause := func(primary *servers.Redis, key string) {
		t.Helper()
		eventually(t, "the pause has begun", func() bool {
			_, err := try(t, b, key, "o")
			if err == nil {
				t.Fatalf("%q was granted without a pause", key)
			}
			return strings.Contains(err.Error(), "for another")
		})
		primary.MustDo("HSET", fmt.Sprint(primary.MustDo("KEYS", "*:p").([]any)[0]), "since", "0")
		grant(t, b, key)
	}
	endPause(old, "free")
	endPause(other, elsewhere)
	expectFinding(t, checked(t, connect(), &safe), "failover", driver.SeverityOK, "2 of 3 servers")
	expectFinding(t, checked(t, connect(), nil), "failover", driver.SeverityWarning, "failover=safe")

	lagging := c.ReplicaOf(old)
	lag(lagging)
	lost := mustAcquire(t, b, request("free", "a", time.Hour))
	lagging.MustDo("CLUSTER", "FAILOVER", "TAKEOVER")
	c.WaitPrimary(c.slotOf("free"), old)
	eventually(t, "the holder finds its lock gone", func() bool { return errors.Is(renew(t.Context(), b, lost), driver.ErrLost) })
	grant(t, b, elsewhere)
	endPause(lagging, "free")
	if next := grant(t, b, "free"); next.Token <= lost.Token {
		t.Errorf("token %d after %d", next.Token, lost.Token)
	}

	// Neither a lock's slot nor a marker's pauses a client when it migrates.
	lease := mustAcquire(t, b, request(elsewhere, "a", time.Hour))
	c.MigrateSlot(c.slotOf(elsewhere), lagging)
	c.MigrateSlot(c.Slot(fmt.Sprint(lagging.MustDo("KEYS", "*:p").([]any)[0])), other)
	eventually(t, "the lock is renewed", func() bool { return renew(t.Context(), b, lease) == nil })
	must(t, b.Release(t.Context(), lease))
	eventually(t, "the migrated key is granted", func() bool { _, err := try(t, b, elsewhere, "o"); return err == nil })
	grant(t, b, "free")
}

// The term changes after a marker has left its shard. The connections are younger than the
// pause, so only the former marker shows that the pause is over.
func TestSafeFailoverMarkerMigrates(t *testing.T) {
	t.Parallel()
	c := &clusterTest{Cluster: servers.StartCluster(t, 2, 4, "--cluster-node-timeout", "15000"), prefix: "dlm:"}
	connect := func() *redislock.Backend {
		client := cluster(c.Cluster)(nil)
		t.Cleanup(func() { client.Close() })
		return backend(t, client, safe)
	}
	primary := c.PrimaryOf(c.slotOf("free"))
	other := primary
	for i := 0; other == primary; i++ {
		other = c.PrimaryOf(c.slotOf(fmt.Sprint(i)))
	}
	markers := func() []any { return primary.MustDo("KEYS", "*:p").([]any) }
	b := connect()
	inStep(t, primary, 2)
	wantPause(t, b, "for another")
	primary.MustDo("HSET", fmt.Sprint(markers()[0]), "since", "0")
	grant(t, b, "free")

	migrate := func(disconnect func()) {
		c.MigrateSlot(c.Slot(fmt.Sprint(markers()[0])), other)
		disconnect()
		inStep(t, primary, 2)
	}
	migrate(func() { c.ReplicaOf(primary).MustDo("CLIENT", "KILL", "TYPE", "master") })
	grant(t, b, "free")
	grant(t, connect(), "free")

	// Together, the two replicas may have been a majority elsewhere.
	migrate(func() { primary.MustDo("CLIENT", "KILL", "TYPE", "slave") })
	wantPause(t, b, "for another")
}
