package redislock_test

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// add starts a further replica of a node.
func (g *group) add(primary int) {
	g.nodes = append(g.nodes, servers.StartRedis(g.T, &servers.RedisConfig{ReplicaOf: g.nodes[primary]}))
	inStep(g.T, g.nodes[primary], strings.Count(fmt.Sprint(g.nodes[primary].MustDo("INFO", "replication")), ",state="))
}

// stop kills a replica, and waits until its primary has noticed.
func (g group) stop(replica, primary int) {
	g.nodes[replica].Kill()
	eventually(g.T, "the replica has left", func() bool {
		return !strings.Contains(fmt.Sprint(g.nodes[primary].MustDo("INFO", "replication")), fmt.Sprintf(",port=%d,", g.nodes[replica].Port()))
	})
}

// awaitOldReplicas waits until a primary's replicas have been connected for longer than a pause.
func awaitOldReplicas(t *testing.T, primary *servers.Redis, pause time.Duration) {
	age := regexp.MustCompile(` age=(\d+)`)
	eventually(t, "the replicas' connections are old", func() bool {
		ages := age.FindAllStringSubmatch(fmt.Sprint(primary.MustDo("CLIENT", "LIST", "TYPE", "slave")), -1)
		return len(ages) > 0 && !slices.ContainsFunc(ages, func(match []string) bool {
			seconds, _ := strconv.Atoi(match[1])
			return time.Duration(seconds-1)*time.Second < pause
		})
	})
}

// A pause needs no lock call to begin, so the first calls of several hosts are granted.
func TestSafeFailoverOnIdleServer(t *testing.T) {
	t.Parallel()
	for name, event := range map[string]func(g group) (primary int){
		"first use": func(g group) int {
			g.nodes[0].MustDo("DEL", marker)
			return 0
		},
		"failover": func(g group) int {
			g.nodes[0].Kill()
			g.promote(1, 2)
			return 1
		},
		"two failovers": func(g group) int {
			g.promote(1, 0, 2)
			g.promote(2, 0, 1)
			return 2
		},
		"restart without data": func(g group) int {
			g.nodes[0].Restart()
			g.promote(0, 1, 2)
			return 0
		},
		"all replicas reconnect": func(g group) int {
			g.nodes[0].MustDo("CLIENT", "KILL", "TYPE", "slave")
			g.promote(0, 1, 2)
			return 0
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g, _ := startOpenGroup(t, 2)
			primary := event(g)
			opts := safe
			opts.MaxTTL = time.Second
			awaitOldReplicas(t, g.nodes[primary], 2*opts.MaxTTL)
			errs := make([]error, 4)
			var wg sync.WaitGroup
			for host := range errs {
				b := g.backend(primary, opts)
				wg.Go(func() { _, errs[host] = b.Acquire(t.Context(), request("job"+strconv.Itoa(host), "o", opts.MaxTTL)) })
			}
			wg.Wait()
			must(t, errors.Join(errs...))
		})
	}
}

// The age of one connection proves nothing about a replica that has only just arrived.
func TestSafeFailoverOldConnectionOfStranger(t *testing.T) {
	t.Parallel()
	g, _ := startOpenGroup(t, 2)
	g.promote(1)
	g.add(1)
	opts := safe
	opts.MaxTTL = 2 * time.Second
	awaitOldReplicas(t, g.nodes[1], 2*opts.MaxTTL)
	arrival := time.Now()
	g.follow(2, 1)
	inStep(t, g.nodes[1], 2)
	_, _ = g.backend(1, opts).Acquire(t.Context(), request("k", "o", time.Second)) // only the marker matters
	since, err := strconv.ParseInt(fmt.Sprint(g.nodes[1].MustDo("HGET", marker, "since")), 10, 64)
	must(t, err)
	if early := arrival.Sub(time.UnixMicro(since)); early > 0 {
		t.Errorf("the pause began %v before the majority had arrived", early)
	}
}

// A replaced primary cannot keep a lock alive with a new replica.
func TestSafeFailoverStrangerDoesNotRenew(t *testing.T) {
	t.Parallel()
	g, b := startOpenGroup(t, 2)
	lease := mustAcquire(t, b, request("k", "a", time.Hour))
	g.promote(1, 2)
	g.add(0)
	wantProblem(t, renew(t.Context(), b, lease), redislock.ProblemAcknowledgement)
}

func TestSafeFailoverAdvice(t *testing.T) {
	t.Parallel()
	g, b := startOpenGroup(t, 2)
	advice := func(node int, severity driver.Severity, texts ...string) string {
		t.Helper()
		return expectFinding(t, checked(t, client(t, g.nodes[node]), &safe), "failover", severity, texts...).Fix
	}

	// A promoted replica is not told to get new replicas, or to forget servers that are running.
	g.promote(2)
	if fix := advice(2, driver.SeverityCritical, g.nodes[0].Addr()+" is running", g.nodes[1].Addr()+" is running"); strings.Contains(fix, "forget") ||
		strings.Contains(fix, "add a") {
		t.Errorf("the advice is %q", fix)
	}

	// A server that has stopped is replaced without a pause.
	g.stop(2, 0)
	g.add(0)
	grant(t, b, "free")
	g.wantMembers(0, 0, 1, 2)
	fix := advice(0, driver.SeverityWarning, "missing: "+g.nodes[2].Addr(), "not counted until all members are present: "+g.nodes[3].Addr())
	g.nodes[0].MustDo(strings.Fields(regexp.MustCompile(`HSET \S+ forget \S+`).FindString(fix))...)
	grant(t, g.backend(0, safe), "free")
	g.wantMembers(0, 0, 1, 3)
	advice(0, driver.SeverityOK, "2 of 3 servers")

	// A running client learns of the new member when it needs it.
	g.stop(1, 0)
	grant(t, b, "free")

	// Two missing members are forgotten with one command.
	g.stop(3, 0)
	g.add(0)
	fix = advice(0, driver.SeverityCritical)
	command := regexp.MustCompile(`HSET (\S+) forget "(\S+ \S+)"`).FindStringSubmatch(fix)
	if command == nil {
		t.Fatalf("the advice is %q", fix)
	}
	g.nodes[0].MustDo("HSET", command[1], "forget", command[2])
	_, _ = try(t, g.backend(0, safe), "other", "a") // any call applies it, even during a pause
	g.wantMembers(0, 0, 4)
}

func TestSafeFailoverTooManyReplicas(t *testing.T) {
	t.Parallel()
	g, b := startOpenGroup(t, 3)
	lease := mustAcquire(t, b, request("k", "a", time.Hour))
	expectFinding(t, checked(t, client(t, g.nodes[0]), &safe), "failover", driver.SeverityWarning, "replicas=2")
	g.add(0)
	for _, b := range []*redislock.Backend{b, g.backend(0, safe)} {
		_, err := try(t, b, "free", "o")
		if wantText(t, err, "set replicas=2"); !problem(err, redislock.ProblemFailover, driver.ErrInvalid) {
			t.Errorf("got %v, want ErrInvalid", err)
		}
	}
	must(t, renew(t.Context(), b, lease))
	expectFinding(t, checked(t, client(t, g.nodes[0]), &safe), "failover", driver.SeverityCritical, "4 replicas", "replicas=2")
	opts := safe
	opts.Replicas = 2
	grant(t, g.backend(0, opts), "free")
	g.wantMembers(0, 0, 1, 2, 3, 4)
}

// The first primary must be recognized when it returns as a replica, and a replica when it is promoted.
func TestSafeFailoverIdentifiesPrimary(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		denied   []string
		announce bool
		protocol int
	}{
		"announced addresses":            {announce: true},
		"announced addresses with RESP2": {announce: true, protocol: 2},
		"no CLIENT or CONFIG":            {denied: []string{"-client", "-config"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g := startGroup(t, 2)
			for i, node := range g.nodes {
				if c.announce {
					node.MustDo("CONFIG", "SET", "replica-announce-ip", fmt.Sprintf("redis-%d.invalid", i))
					node.MustDo("CONFIG", "SET", "replica-announce-port", "6379")
				}
			}
			g.nodes[0].MustDo("CLIENT", "KILL", "TYPE", "slave")
			connect := func(node int) *redis.Client {
				restricted := without(g.nodes[node], c.denied...)
				defer restricted.Close()
				o := restricted.Options()
				client := redis.NewClient(&redis.Options{Addr: o.Addr, Username: o.Username, Password: o.Password, Protocol: c.protocol})
				t.Cleanup(func() { client.Close() })
				return client
			}
			g.promote(0, 1, 2)
			g.endPause(0, backend(t, connect(0), safe))
			inStep(t, g.nodes[0], 2)
			g.nodes[2].Kill()
			g.promote(1, 0)
			g.endPause(1, backend(t, connect(1), safe))
			if c.denied != nil {
				findings := checked(t, connect(1), &safe)
				expectFinding(t, findings, "failover", driver.SeverityWarning, "+client|list")
				expectFinding(t, findings, "failover", driver.SeverityWarning, "+config|get")
			}
		})
	}
}

// A cluster node counts under a new address, and a node that is new to the shard does not.
func TestSafeFailoverClusterMembers(t *testing.T) {
	t.Parallel()
	c := &clusterTest{Cluster: servers.StartCluster(t, 2, 2, "--cluster-node-timeout", "15000"), prefix: "dlm:"}
	connect := func() *redislock.Backend {
		client := cluster(c.Cluster)(nil)
		t.Cleanup(func() { client.Close() })
		return backend(t, client, safe)
	}
	primary := c.PrimaryOf(c.slotOf("free"))
	replica := c.ReplicaOf(primary)
	inStep(t, primary, 1)
	wantPause(t, connect(), "for another")
	key := fmt.Sprint(primary.MustDo("KEYS", "*:p").([]any)[0])
	primary.MustDo("HSET", key, "since", "0")

	// The marker is rewritten as if both nodes had had other addresses when it was stored.
	for _, field := range []string{"members", "nodes", "primary"} {
		primary.MustDo("HSET", key, field, strings.ReplaceAll(fmt.Sprint(primary.MustDo("HGET", key, field)), "127.0.0.1", "former.invalid"))
	}
	primary.MustDo("CLIENT", "KILL", "TYPE", "slave")
	inStep(t, primary, 1)
	awaitText := func(text string) {
		t.Helper()
		b := connect()
		eventually(t, "the refusal says "+text, func() bool {
			_, err := try(t, b, "free", "o")
			if err == nil {
				t.Fatal("the lock was granted")
			}
			return strings.Contains(err.Error(), text)
		})
	}
	awaitText("for another")
	if members := fmt.Sprint(primary.MustDo("HGET", key, "members")); len(strings.Fields(members)) != 2 || strings.Contains(members, "former") {
		t.Errorf("the members are %s", members)
	}

	// The other shard's replica takes the place of this one's, as in a replica migration.
	replica.Kill()
	for _, node := range c.Nodes {
		if node != replica && node.Role() == "slave" {
			node.MustDo("CLUSTER", "REPLICATE", fmt.Sprint(primary.MustDo("CLUSTER", "MYID")))
		}
	}
	awaitText("missing: " + replica.Addr())
}
