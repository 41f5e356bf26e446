package server

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"
)

// If a pipeline gives up during its dial, go-redis completes the dial and adds the connection
// to the pool without a login. A renewal cannot tell it from the other idle connections, and on
// a slow server it has no time for that login. So a pipeline waits for its dial a while longer
// than its callers do.

const (
	// dialRoundTrips covers a login at a Sentinel, its response, and two TLS handshakes.
	dialRoundTrips = 8
	// maxDialWait bounds the wait. It ends no request for which a caller waits.
	maxDialWait = 4 * newPingTimeout
)

// execute runs a pipeline on a node, which is nil outside a cluster.
func (c *Conn) execute(ctx context.Context, node *redis.Client, pipe redis.Pipeliner, renewal bool) error {
	priority := c.priorityOf(node)
	if !renewal {
		priority.awaitReservation(ctx)
	}
	if ctx.Err() == nil && c.dialNeedsResponse(priority.client) {
		var cancel context.CancelFunc
		ctx, cancel = c.outlastDial(ctx)
		defer cancel()
	}
	priority.beginUse()
	defer priority.endUse()
	return execute(ctx, pipe)
}

// dialNeedsResponse reports whether a slow server delays the client's dials. client may be nil.
func (c *Conn) dialNeedsResponse(client *redis.Client) bool {
	return c.UsesSentinel() || client != nil && client.Options().TLSConfig != nil
}

// outlastDial returns a context that ends later than ctx, by as much as the server is slow.
func (c *Conn) outlastDial(ctx context.Context) (context.Context, context.CancelFunc) {
	done := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		wait := min(dialRoundTrips*c.latency.Slowest(), maxDialWait)
		time.AfterFunc(wait, func() { close(done) })
	})
	return lateContext{ctx, done}, func() { stop() }
}

// lateContext reports the end of its parent only once done is closed. It keeps the parent's
// deadline, which a client may use for its reads.
type lateContext struct {
	context.Context
	done <-chan struct{}
}

func (c lateContext) Done() <-chan struct{} { return c.done }

func (c lateContext) Err() error {
	select {
	case <-c.done:
		return c.Context.Err()
	default:
		return nil
	}
}
