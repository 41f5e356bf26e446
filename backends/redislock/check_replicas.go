package redislock

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/go-dlm/dlm/driver"
)

// follower is a replica as its primary sees it.
type follower struct {
	addr   string
	online bool
}

// listed returns the replicas.
func (c *check) listed() []follower {
	var list []follower
	for i := 0; ; i++ {
		line, ok := c.info["slave"+strconv.Itoa(i)]
		if !ok {
			return list
		}
		field := map[string]string{}
		for f := range strings.SplitSeq(line, ",") {
			name, value, _ := strings.Cut(f, "=")
			field[name] = value
		}
		list = append(list, follower{net.JoinHostPort(field["ip"], field["port"]), field["state"] == "online"})
	}
}

func (c *check) replicas(ctx context.Context) {
	text, known := c.info["connected_slaves"]
	if !known {
		c.add(checkReplicas, driver.SeverityUnknown, "the number of replicas is unknown: INFO is refused or incomplete", "")
		return
	}
	online := 0
	for _, f := range c.listed() {
		if f.online {
			online++
		}
	}
	if n, err := strconv.Atoi(text); err == nil && len(c.listed()) == 0 {
		online = n // it does not list them
	}
	least := 0
	if text, ok := c.config(ctx, "min-replicas-to-write"); ok {
		least, _ = strconv.Atoi(text)
	}
	good, counted := c.number("min_slaves_good_slaves")
	switch wanted := c.opts.Replicas; {
	case counted && int(good) < least:
		c.add(checkReplicas, driver.SeverityCritical,
			fmt.Sprintf("%d replicas are in sync, and min-replicas-to-write is %d: the server refuses all locks (NOREPLICAS)", good, least),
			fmt.Sprintf("connect more replicas, or CONFIG SET min-replicas-to-write %d", good))
	case wanted > online:
		c.add(checkReplicas, driver.SeverityCritical,
			fmt.Sprintf("%d replicas are connected, and Options.Replicas is %d: no lock can be acquired", online, wanted),
			fmt.Sprintf("connect more replicas, or set Options.Replicas (replicas= in a URL) to %d", online))
	case wanted > 0:
		c.ok(checkReplicas, "%d replicas are connected, and %d must acknowledge each lock", online, wanted)
	case online > 0:
		fix := "set Options.Replicas (replicas= in a URL) to 1 or more"
		if least == 0 {
			fix += "; CONFIG SET min-replicas-to-write 1 and min-replicas-max-lag 10, and the same in redis.conf, " +
				"so that a primary that is cut off stops granting"
		}
		c.add(checkReplicas, driver.SeverityWarning,
			fmt.Sprintf("%d replicas are connected, and no lock waits for them (Options.Replicas is 0): "+
				"a failover loses the latest locks, and grants them again while their holders still work", online), fix)
	default:
		c.ok(checkReplicas, "none are connected, and none are required")
	}
}

// followers looks at the replicas, which a failover makes primaries.
func (c *check) followers(ctx context.Context) {
	single, ok := asSingle(c.client)
	if !ok {
		return
	}
	list := c.listed()
	checks := make([]*check, len(list))
	var wg sync.WaitGroup
	for i, f := range list {
		client := beside(single, f.addr)
		checks[i] = newCheck(client, f.addr, c.opts)
		wg.Go(func() {
			defer client.Close()
			checks[i].follower(ctx)
		})
	}
	wg.Wait()
	for _, f := range checks {
		c.findings = append(c.findings, f.findings...)
		c.clocks = append(c.clocks, f.clocks...)
	}
}

func (c *check) follower(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, replicaPatience)
	defer cancel()
	r, err := readClock(ctx, c)
	if err != nil {
		c.add(checkReplicas, driver.SeverityUnknown, "this replica cannot be checked from here: "+reason(classify(err)), "")
		return
	}
	c.clocks = append(c.clocks, r)
	if c.info, err = c.calls.info(ctx); err != nil {
		return
	}
	policy := c.info["maxmemory_policy"]
	if policy == "" || policy == "noeviction" {
		return
	}
	limit, known := c.number("maxmemory")
	name, severity, detail, fix := evictionFinding(policy, limit, known)
	c.add(name, min(severity, driver.SeverityWarning), "after a failover to this replica: "+detail, fix)
}

// beside returns a client like another one, for another server.
func beside(client *redis.Client, addr string) *redis.Client {
	o := *client.Options()
	if isFailover(client) {
		o.Dialer = nil // it leads to the primary
	}
	o.Addr, o.NodeAddress = addr, ""
	o.PoolSize, o.MinIdleConns, o.MaxIdleConns, o.MaxActiveConns, o.MaxConcurrentDials = 2, 0, 0, 0, 0
	o.DialTimeout, o.ReadTimeout, o.WriteTimeout, o.DialerRetries = replicaPatience, replicaPatience, replicaPatience, 1
	o.Limiter, o.PushNotificationProcessor = nil, nil
	o.MaintNotificationsConfig = &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}
	return redis.NewClient(&o)
}
