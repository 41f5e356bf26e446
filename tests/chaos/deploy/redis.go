//go:build linux

package deploy

import (
	"fmt"
	"slices"

	"github.com/go-dlm/dlm/tests/servers"
)

// redisArgs rule out restarts as a cause of lost locks. jemalloc's background
// thread would spin while the server's clock is behind the kernel's.
var redisArgs = []string{"--appendonly", "yes", "--appendfsync", "always", "--jemalloc-bg-thread", "no"}

func startQuorum(e *Env) *Deployment {
	nodes := servers.StartMasters(e, 3, &servers.RedisConfig{Persist: true, Args: redisArgs})
	return &Deployment{
		Nodes:  asNodes(nodes...),
		URLs:   []string{storeURL("redis+quorum", nodes...)},
		Leader: func(choice int) Node { return nodes[choice%len(nodes)] },
		Settle: func() {},
	}
}

func sentinelWith(query string) func(*Env) *Deployment {
	return func(e *Env) *Deployment {
		s := servers.StartSentinel(e, &servers.SentinelConfig{Replicas: 2, DefaultTimers: true, DefaultTimeouts: true, Args: redisArgs})
		return &Deployment{
			Nodes:    asNodes(s.Servers...),
			Gateways: asNodes(s.Sentinels...),
			URLs:     []string{storeURL("redis+sentinel", s.Sentinels...) + "/" + s.MasterName + "/0" + query},
			Leader:   func(int) Node { return s.Primary() },
			Settle:   s.WaitReady,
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

func startRedisCluster(e *Env) *Deployment {
	defaults := []string{
		"--cluster-node-timeout", "15000", "--cluster-replica-validity-factor", "10",
		"--cluster-require-full-coverage", "yes", "--cluster-migration-barrier", "1",
	}
	c := redisCluster{servers.StartCluster(e, 3, 3, slices.Concat(defaults, redisArgs)...), e}
	return &Deployment{
		Nodes:      asNodes(c.Nodes...),
		URLs:       []string{storeURL("redis+cluster", c.Nodes...) + "?replicas=1"},
		Leader:     func(choice int) Node { return c.busyPrimary(choice) },
		Settle:     c.WaitReady,
		Switchover: c.switchover,
		Migrate:    c.migrate,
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
