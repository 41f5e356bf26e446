package server

import (
	"cmp"
	"context"
	"io"
	"maps"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/internal/backend/hedge"
	"github.com/go-dlm/dlm/internal/redisclient"
)

// A pooled connection can become useless without being closed: a firewall drops its
// state, or its server becomes a replica. go-redis notices one such connection per
// failed request, which can take longer than a lock's TTL. This file removes them all
// at once. It works on the application's pools, because only they have its hooks. It
// first tests the server on a new connection, so that a slow one keeps its connections.

const (
	// stallDelay is how long a request may go unanswered before the pools are tested.
	// The request stays open.
	stallDelay = 500 * time.Millisecond
	// idlePingTimeout is how much slower than a new connection an idle one may be.
	idlePingTimeout = time.Second
	// newPingTimeout is how long a new connection has to respond. If it is slower, no
	// connection is closed.
	newPingTimeout = 4 * time.Second
	// redialPause separates the rounds of redialSentinel.
	redialPause = 100 * time.Millisecond
)

// watchStall tests the pools of all nodes unless stop is called within stallDelay.
func (c *Conn) watchStall() (stop func() bool) {
	return time.AfterFunc(stallDelay, c.testAllPools).Stop
}

// watchRequest tests the pools of a request's node if it gets no response in time.
func (c *Conn) watchRequest(r *request) (stop func() bool) {
	delay := stallDelay
	if r.Ack && c.Replicas > 0 {
		delay += c.ReplicaTimeout
	}
	return time.AfterFunc(delay, func() {
		select {
		case <-r.done.Ready():
			if !IsTimeout(r.err) {
				return
			}
		default:
		}
		c.testPools(r.node)
	}).Stop
}

func (c *Conn) testAllPools() {
	if c.Cluster == nil {
		c.testPools(nil)
		return
	}
	// With a cancelled context, the client uses its last slot map.
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_ = c.Cluster.ForEachShard(ctx, func(_ context.Context, node *redis.Client) error { // fails without a slot map
		c.testPools(node)
		return nil
	})
}

// testPools responds to a stalled request by testing its node's pools, one test at a time.
// The node is nil outside a cluster.
func (c *Conn) testPools(node *redis.Client) {
	addr := addrOf(node)
	if _, running := c.testing.Swap(addr, true); running {
		return
	}
	c.testing.Store(addr, false)
	tested := c.closeSilent(node)
	// The pause limits the pings that impatient callers cause.
	time.AfterFunc(idlePingTimeout, func() {
		// A failed test has not helped the requests that stalled meanwhile. To wait for
		// another stall would cost a renewal one of its last attempts.
		if stalled, _ := c.testing.LoadAndDelete(addr); stalled == true && !tested {
			c.testPools(node)
		}
	})
}

// closeSilent closes the idle connections that do not respond. It returns false if it could
// not test them, because a new connection got no response either.
func (c *Conn) closeSilent(node *redis.Client) (tested bool) {
	client, addr := cmp.Or(node, c.Single), addrOf(node)
	if client == nil {
		return true
	}
	if c.UsesSentinel() {
		go redialSentinel(client.Options())
	}
	stats := client.PoolStats()
	if stats.TotalConns == 0 && (stats.PipelineStats == nil || stats.PipelineStats.TotalConns == 0) {
		return true
	}
	c.silent.Store(true)
	took, err := c.timeNewPing(client.Options())
	if err != nil {
		return false
	}
	c.silent.Store(took > stallDelay)
	priority := c.priorityOf(node)
	priority.beginUse()
	pingIdle(client.WithTimeout(idlePingTimeout + 2*took)) // shares the pools
	priority.endUse()
	if took > stallDelay {
		return true
	}
	// The server responds promptly, so the stalled pipelines must not count against new ones.
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.lanes, func(id laneID, l *lane) bool { return id.addr == addr && len(l.pipelines) == cap(l.pipelines) })
	return true
}

// closeIdle closes the idle connections.
func (c *Conn) closeIdle(ctx context.Context) {
	if c.Single == nil {
		return // a cluster redirects its clients
	}
	// A ping that times out at once closes its connection and sends nothing.
	_, _ = await(ctx, func() (struct{}, error) {
		c.leaving.Lock()
		defer c.leaving.Unlock()
		pingIdle(c.Single.WithTimeout(time.Nanosecond))
		return struct{}{}, nil
	})
}

// timeNewPing returns how long the server takes to respond on a new connection. A dial
// through Sentinel can still meet a dead connection, so it is repeated while it hangs.
func (c *Conn) timeNewPing(o *redis.Options) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(context.Background(), newPingTimeout)
	defer cancel()
	pause := func(sent int) time.Duration {
		if c.UsesSentinel() {
			return time.Duration(sent) * redialPause
		}
		return 2 * newPingTimeout // never
	}
	return hedge.Do(ctx, pause, func(ctx context.Context) (time.Duration, error) {
		return await(ctx, func() (time.Duration, error) {
			start := time.Now()
			err := pingNew(ctx, o)
			return time.Since(start), err
		})
	})
}

// pingNew pings on a connection outside the pools. It sends no credentials, because a
// refusal is a response too.
func pingNew(ctx context.Context, o *redis.Options) error {
	conn, err := o.Dialer(ctx, o.Network, o.Addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if _, err := io.WriteString(conn, rawPing); err != nil {
		return err
	}
	_, err = conn.Read(make([]byte, 256))
	return err
}

// pingIdle sends as many concurrent pings as there are idle connections.
func pingIdle(client *redis.Client) {
	var wg sync.WaitGroup
	defer wg.Wait()
	stats := client.PoolStats()
	for range stats.IdleConns {
		wg.Go(func() { pingOnce(client, false) })
	}
	if stats.PipelineStats != nil {
		for range stats.PipelineStats.IdleConns {
			wg.Go(func() { pingOnce(client, true) })
		}
	}
}

// pingOnce uses the pipeline pool or the main one. go-redis closes the connection if it fails.
func pingOnce(client *redis.Client, pipelined bool) {
	defer Package.Recover(new(error))
	ctx, cancel := context.WithTimeout(context.Background(), max(client.Options().ReadTimeout, idlePingTimeout))
	defer cancel()
	ping := redisclient.Once(redis.NewCmd(ctx, "ping"), nil)
	if pipelined {
		_, _ = client.Pipelined(ctx, func(pipe redis.Pipeliner) error { return pipe.Process(ctx, ping) })
	} else {
		_ = client.Process(ctx, ping)
	}
}

// redialSentinel gets the client past its dead connections to a Sentinel. Their pool is
// private, but every dial takes one to ask for the primary's address. Each round
// therefore doubles the dials, until one finishes. If all PoolSize connections are dead, none
// finishes before the ReadTimeout.
func redialSentinel(o *redis.Options) {
	ctx, finish := context.WithTimeout(context.Background(), idlePingTimeout)
	defer finish()
	for started, round := 0, 1; started <= o.PoolSize && ctx.Err() == nil; started, round = started+round, 2*round {
		for range round {
			go func() {
				defer finish()
				defer Package.Recover(new(error))
				if conn, err := o.Dialer(ctx, o.Network, o.Addr); err == nil {
					conn.Close()
				}
			}()
		}
		select {
		case <-ctx.Done():
		case <-time.After(redialPause):
		}
	}
}
