package check

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/group"
	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
)

const fixFailover = "set Options.SafeFailover (failover=safe in a URL) on all clients, with MaxTTL (max_ttl=) as the longest TTL, " +
	"and give each primary two replicas"

// failover reports what a failover does to the locks of a primary with this many replicas online.
func (c *Checker) failover(ctx context.Context, online int) {
	switch wanted := c.conn.Replicas; {
	case c.conn.Pause > 0:
		c.safeFailover(ctx)
	case c.conn.QuorumNode, online == 0 && !c.conn.UsesSentinel():
	case wanted < max(online, 1):
		c.add(checkFailover, driver.SeverityWarning,
			"a failover can promote a replica that lacks the latest locks, and grant them again while their holders still work", fixFailover)
	default:
		c.ok(checkFailover, "all replicas acknowledge each lock, so locks stop while one is down; to avoid that, %s", fixFailover)
	}
}

// safeFailover reports what the next lock call will find.
func (c *Checker) safeFailover(ctx context.Context) {
	key := server.MarkerKey(c.conn.Prefix, c.probeTag)
	status, id, err := c.previewGroup(ctx, key)
	if err != nil {
		c.add(checkFailover, driver.SeverityUnknown, fmt.Sprintf("the marker %s cannot be read: %s", key, reason(err)), "")
		return
	}
	if status.TooMany {
		c.add(checkFailover, driver.SeverityCritical, "no lock can be acquired: "+status.TooManyReplicas(),
			fmt.Sprintf("add replicas=%d to the URL", status.Replicas/2))
	}
	if len(status.Members) == 0 {
		c.add(checkFailover, driver.SeverityCritical, "no replica has acknowledged this primary: no lock can be acquired or renewed",
			"if it has restarted without its data, connect the servers of its group; otherwise give it two replicas")
		return
	}
	c.members(ctx, key, status)
	if rules := c.conn.Rules(); status.Replicas == rules.MaxReplicas() {
		c.Addf(checkFailover, driver.SeverityWarning, fmt.Sprintf("set replicas=%d (Options.Replicas) on all clients", rules.Replicas+1),
			"the primary has %d replicas: after restarts without data, two halves of the group could each pass for a new one", status.Replicas)
	}
	if status.Remaining > 0 {
		c.Addf(checkFailover, driver.SeverityWarning, "wait; held locks are renewed meanwhile",
			"this primary is new: grants are paused for another %v", status.Remaining.Round(time.Millisecond))
	}
	c.identification(ctx, id)
}

func (c *Checker) previewGroup(ctx context.Context, key string) (group.Status, group.Identity, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	node := c.conn.Group(key)
	primary, marker, err := node.Read(ctx)
	if err != nil {
		return group.Status{}, group.Identity{}, err
	}
	id, same, err := node.Identify(ctx, primary.Term.ReplID)
	if err == nil && !same {
		err = errors.New("the primary has changed meanwhile")
	}
	return c.conn.Rules().Preview(primary, id, marker), id, err
}

// members reports how many servers may still fail. It never advises a new replica while a
// member is missing, because the new one would not count.
func (c *Checker) members(ctx context.Context, key string, status group.Status) {
	present := status.Present()
	detail := fmt.Sprintf("%d of %d servers must have each lock, and %d are present", status.Quorum, max(len(status.Members), status.Quorum), present)
	fix := "add a replica to this primary"
	if len(status.Absent) > 0 {
		detail += "; missing: " + strings.Join(status.Absent, " ")
		fix = c.fixAbsent(ctx, key, status.Absent)
	}
	if len(status.Strangers) > 0 {
		detail += "; not counted until all members are present: " + strings.Join(status.Strangers, " ")
	}
	switch {
	case present < status.Quorum:
		c.add(checkFailover, driver.SeverityCritical, "no lock can be acquired or renewed: "+detail, fix)
	case present == status.Quorum:
		c.add(checkFailover, driver.SeverityWarning, "locks stop if one more server fails: "+detail, fix)
	case len(status.Absent) > 0:
		c.add(checkFailover, driver.SeverityWarning, detail, fix)
	default:
		c.ok(checkFailover, "%s", detail)
	}
}

// fixAbsent offers to remove only those members that do not respond. Even they may be
// running behind a partition, which only the operator can rule out.
func (c *Checker) fixAbsent(ctx context.Context, key string, absent []string) string {
	responds := make([]bool, len(absent))
	var wg sync.WaitGroup
	for i, addr := range absent {
		wg.Go(func() {
			client := c.replicaClient(addr)
			defer client.Close()
			_, err := New(server.New(client, c.conn.Config)).Command(ctx, "ping")
			_, refused := server.ErrorText(err)
			responds[i] = err == nil || refused
		})
	}
	wg.Wait()
	advice := []string{"make each missing server a replica of this primary again, at its old address"}
	var silent []string
	for i, addr := range absent {
		if responds[i] {
			advice = append(advice, addr+" is running")
		} else {
			silent = append(silent, addr)
		}
	}
	if len(silent) > 0 {
		// One command names them all, because a second one would overwrite the first.
		list := strings.Join(silent, " ")
		if len(silent) > 1 {
			list = `"` + list + `"`
		}
		advice = append(advice,
			fmt.Sprintf("only if you have shut down %s for good, run HSET %s forget %s and acquire any lock", strings.Join(silent, " and "), aclWord(key), list),
			"never forget a server that is merely unreachable, because it may still grant locks")
	}
	return strings.Join(advice, "; ")
}

// identification reports the denied commands that identify servers and date their connections.
func (c *Checker) identification(ctx context.Context, id group.Identity) {
	if len(id.Ages) == 0 && c.Info["connected_slaves"] != "0" {
		c.add(checkFailover, driver.SeverityWarning,
			"CLIENT LIST is denied: a pause begins only with the first lock call after a failover, so a scheduled job can be skipped", c.Allow("+client|list"))
	}
	if id.Nodes != nil && len(id.Nodes) == 0 {
		c.add(checkFailover, driver.SeverityWarning, "CLUSTER NODES is denied: a node that changes its address no longer counts", c.Allow("+cluster|nodes"))
	}
	if _, ok := c.config(ctx, "replica-announce-ip"); !ok {
		c.add(checkFailover, driver.SeverityWarning, "CONFIG GET is denied: unless this server is listed as "+id.Addr+
			" when it is a replica, it will not count after a failover", c.Allow("+config|get"))
	}
}
