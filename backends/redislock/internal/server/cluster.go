package server

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

const (
	// hungNodeDelay is how long a node may be silent before the slot map is reloaded.
	hungNodeDelay = 500 * time.Millisecond
	maxRedirects  = 3
)

// target is the cluster node for a request. It is zero outside a cluster.
type target struct {
	node   *redis.Client
	asking bool // the node is importing the slot
	// unknownNode is set after a redirect that only the cluster client can follow.
	unknownNode bool
}

// route sends a call to the node that has its key. It follows redirects, because
// some pipelines bypass the cluster client.
func (c *Conn) route(ctx context.Context, call *Call) (*Reply, error) {
	if c.Cluster == nil {
		return c.roundTrip(ctx, call, target{})
	}
	// This does no I/O, because the setup test has loaded the slot map.
	node, err := c.Cluster.MasterForKey(ctx, call.Keys[0])
	if err != nil {
		return nil, storeerr.NotApplied(Classify(err))
	}
	reply, err := c.roundTrip(ctx, call, target{node: node})
	if errors.Is(err, redis.ErrClosed) {
		// A node that is closed and still in the slot map was closed with the whole client.
		if current, _ := c.Cluster.MasterForKey(ctx, call.Keys[0]); current == node {
			return nil, Classify(redis.ErrClosed)
		}
	}
	for i := 0; i < maxRedirects && HasCode(err, "MOVED ", "ASK "); i++ {
		text, _ := ErrorText(err)
		nodes, _ := collectNodes(ctx, c.Cluster.ForEachShard) // on failure, the redirect is the error
		next := slices.IndexFunc(nodes, func(n *redis.Client) bool { return strings.HasSuffix(text, " "+n.Options().Addr) })
		if next < 0 {
			return c.roundTrip(ctx, call, target{node: node, unknownNode: true})
		}
		reply, err = c.roundTrip(ctx, call, target{node: nodes[next], asking: HasCode(err, "ASK ")})
	}
	return reply, err
}

// Primaries returns the clients of a cluster's primaries.
func (c *Conn) Primaries(ctx context.Context) ([]*redis.Client, error) {
	defer c.watchStall()()
	return collectNodes(ctx, c.Cluster.ForEachMaster)
}

type nodeVisitor = func(context.Context, *redis.Client) error

func collectNodes(ctx context.Context, forEach func(context.Context, nodeVisitor) error) ([]*redis.Client, error) {
	return await(ctx, func() (nodes []*redis.Client, err error) {
		var mu sync.Mutex
		err = forEach(ctx, func(_ context.Context, node *redis.Client) error {
			mu.Lock()
			defer mu.Unlock()
			nodes = append(nodes, node)
			return nil
		})
		return nodes, err
	})
}

// reloadSlots refreshes the slot map. By itself, go-redis does that only once a minute
// or when a live node redirects it.
func (c *Conn) reloadSlots() {
	if c.Cluster != nil {
		c.Cluster.ReloadState(context.Background())
	}
}

func suggestsFailover(err error) bool {
	text, refused := ErrorText(err)
	return err != nil && !refused || HasCode(err, "CLUSTERDOWN", "LOADING", "MOVED ") || strings.Contains(text, "READONLY")
}
