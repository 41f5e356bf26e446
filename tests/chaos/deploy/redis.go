//go:build linux

package deploy

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/go-dlm/dlm/tests/servers"
)

// safeFailover makes a new primary pause its grants for just the workload's TTL.
// Its max_ttl admits the locks of the bystanders, which have the default TTL.
const safeFailover = "?failover=safe&max_ttl=30s"

// redisArgs rule out restarts as a cause of lost locks, and add the clients' user.
// jemalloc's background thread would spin while the server's clock is behind the kernel's.
func redisArgs(e *Env) []string {
	users := filepath.Join(e.Dir, "users.acl")
	e.Must(os.WriteFile(users, fmt.Appendf(nil, "user %s on >%s ~* &* +@all\n", user, password), 0o644))
	return []string{"--appendonly", "yes", "--appendfsync", "always", "--jemalloc-bg-thread", "no", "--aclfile", users}
}

// redisRefusal disables the clients' user and closes its connections.
func redisRefusal(nodes []*servers.Redis) func() (accept func()) {
	return func() func() {
		for _, n := range nodes {
			n.MustDo("ACL", "SETUSER", user, "off")
			n.MustDo("CLIENT", "KILL", "USER", user)
		}
		return func() {
			for _, n := range nodes {
				n.MustDo("ACL", "SETUSER", user, "on")
			}
		}
	}
}

func startQuorum(e *Env) *Deployment {
	nodes := servers.StartMasters(e, 3, &servers.RedisConfig{Persist: true, Args: redisArgs(e)})
	return &Deployment{
		Nodes:  asNodes(nodes...),
		URLs:   []string{loginURL("redis+quorum", nodes...)},
		Leader: func(choice int) Node { return nodes[choice%len(nodes)] },
		Settle: func() {},
		Refuse: redisRefusal(nodes),
	}
}

func sentinelWith(query string) func(*Env) *Deployment {
	return func(e *Env) *Deployment {
		s := servers.StartSentinel(e, &servers.SentinelConfig{Replicas: 2, DefaultTimers: true, DefaultTimeouts: true, Args: redisArgs(e)})
		return &Deployment{
			Nodes:    asNodes(s.Servers...),
			Gateways: asNodes(s.Sentinels...),
			URLs:     []string{loginURL("redis+sentinel", s.Sentinels...) + "/" + s.MasterName + "/0" + query},
			Leader:   func(int) Node { return s.Primary() },
			Settle:   s.WaitReady,
			Refuse:   redisRefusal(s.Servers),
			Switchover: func(int) func() {
				s.Failover()
				return func() {}
			},
		}
	}
}

type redisCluster struct {
	*servers.Cluster
	env *Env
}

// redisClusterWith starts three shards with a number of replicas each.
func redisClusterWith(replicas int, query string) func(*Env) *Deployment {
	return func(e *Env) *Deployment { return startRedisCluster(e, replicas, query) }
}

func startRedisCluster(e *Env, replicas int, query string) *Deployment {
	defaults := []string{
		"--cluster-node-timeout", "15000", "--cluster-replica-validity-factor", "10",
		"--cluster-require-full-coverage", "yes", "--cluster-migration-barrier", "1",
	}
	c := redisCluster{servers.StartCluster(e, 3, 3*replicas, slices.Concat(defaults, redisArgs(e))...), e}
	return &Deployment{
		Nodes:      asNodes(c.Nodes...),
		URLs:       []string{loginURL("redis+cluster", c.Nodes...) + query},
		Leader:     func(choice int) Node { return c.busyPrimary(choice) },
		Settle:     c.WaitReady,
		Switchover: c.switchover,
		Migrate:    c.migrate,
		Followers:  c.followers,
		Refuse:     redisRefusal(c.Nodes),
	}
}

func (c redisCluster) primaries() []*servers.Redis {
	return slices.DeleteFunc(slices.Clone(c.Nodes), func(r *servers.Redis) bool { return r.Role() != "master" })
}

// usedSlots returns the slots in which a node has keys.
func (c redisCluster) usedSlots(node *servers.Redis) []int {
	var slots []int
	keys, _ := node.MustDo("KEYS", "*").([]any)
	for _, key := range keys {
		slots = append(slots, c.Slot(fmt.Sprint(key)))
	}
	slices.Sort(slots)
	return slices.Compact(slots)
}

// busyPrimary returns a primary that has keys.
func (c redisCluster) busyPrimary(choice int) *servers.Redis {
	var busy []*servers.Redis
	servers.Until(c.env, "a primary has keys", func() bool {
		busy = slices.DeleteFunc(c.primaries(), func(r *servers.Redis) bool { return len(c.usedSlots(r)) == 0 })
		return len(busy) > 0
	})
	return busy[choice%len(busy)]
}

func (c redisCluster) followers(choice int) []Node {
	link := fmt.Sprintf("master_port:%d\r\n", c.busyPrimary(choice).Port())
	return asNodes(slices.DeleteFunc(slices.Clone(c.Nodes), func(r *servers.Redis) bool {
		return !strings.Contains(fmt.Sprint(r.MustDo("INFO", "replication")), link)
	})...)
}

func (c redisCluster) switchover(choice int) (finish func()) {
	replica := c.ReplicaOf(c.busyPrimary(choice))
	if replica == nil {
		c.env.Fatalf("the primary has no replica")
	}
	c.Failover(replica)
	return func() {}
}

// migrate moves all used slots of one primary to the next.
func (c redisCluster) migrate(choice int) (finish func()) {
	from, primaries := c.busyPrimary(choice), c.primaries()
	to := primaries[(slices.Index(primaries, from)+1)%len(primaries)]
	var assignments []func()
	for _, slot := range c.usedSlots(from) {
		assignments = append(assignments, c.BeginMigration(slot, to))
	}
	return func() {
		for _, assign := range assignments {
			assign()
		}
	}
}
