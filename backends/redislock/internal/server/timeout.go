package server

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/internal/redisclient"
)

// When the client's read timeout passes, go-redis closes the connection. That discards a
// response that may still come, and the retry needs a new connection to a server that is
// already slow. So a renewal waits for as long as its context allows. Other requests do
// so while responses take a good part of the read timeout, because the next may exceed it.

// maxReadTimeout bounds how long a dead connection keeps its place in the pool. A renewal that
// it ends has had a minute, and has been repeated meanwhile.
const maxReadTimeout = time.Minute

// patience lets a request to a node wait until the deadline of ctx. It returns nil if the
// client's own timeouts apply. The cluster is set if the request is sent through its client.
func (c *Conn) patience(ctx context.Context, node *redis.Client, cluster *redis.ClusterClient, renewal bool) *redisclient.Patience {
	deadline, ok := ctx.Deadline()
	if ok && renewal && node != nil && redisclient.Exhausted(node) {
		return redisclient.NewPatience(node, cluster, min(max(time.Until(deadline), time.Millisecond), maxReadTimeout)).OnSpare()
	}
	// The main pool may have no second connection for a retry.
	if !ok || node == nil || !renewal && !c.slow.Load() || c.UsesMainPool() {
		return nil
	}
	own, timeout := node.Options().ReadTimeout, time.Until(deadline)
	if !renewal {
		// The connection outlasts its caller. The retry has no time for a slow login as well.
		timeout += 2 * own
	}
	timeout = min(timeout, maxReadTimeout)
	if own <= 0 || own >= timeout {
		return nil
	}
	return redisclient.NewPatience(node, cluster, timeout)
}

// expectSlowLogin lets the next request wait if the client has no connection yet. A short-lived
// process has no time to find out first that the read timeout is too short.
func (c *Conn) expectSlowLogin() {
	if c.Single != nil && c.Single.PoolStats().TotalConns == 0 {
		c.slow.Store(true)
	}
}

// observeDuration records whether a request that began at start, or a recent response, came
// near the read timeout.
func (c *Conn) observeDuration(start time.Time) {
	var timeout time.Duration
	switch {
	case c.Single != nil:
		timeout = c.Single.Options().ReadTimeout
	case c.Cluster != nil:
		timeout = c.Cluster.Options().ReadTimeout
	}
	c.slow.Store(max(time.Since(start), c.latency.Slowest()) > timeout/4)
}

// Latency returns how long the slowest recent pipeline took to succeed, or 0 before the first.
func (c *Conn) Latency() time.Duration { return c.latency.Slowest() }
