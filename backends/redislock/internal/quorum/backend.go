package quorum

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/listing"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// minNodes is the smallest quorum that survives a failure.
const minNodes = 3

// Backend holds locks on a majority of nodes.
type Backend struct {
	nodes    []*node
	majority int
	opts     Options
	tasks    *task.Group
	setup    setup
	listened atomic.Bool // Listen has been called
	owners   owners
	lister   *listing.Lister

	clock     nodeClock
	lastVote  atomic.Int64
	voteSlots chan struct{}
}

// New returns a backend with one node for each client.
func New(clients []redis.UniversalClient, opts Options) (*Backend, error) {
	if n := len(clients); n < minNodes || n%2 == 0 {
		return nil, server.Package.Invalidf("a quorum of %d clients, must be an odd number and at least %d", n, minNodes)
	}
	b := &Backend{
		majority:  len(clients)/2 + 1,
		opts:      opts,
		tasks:     task.NewGroup(),
		owners:    owners{nodes: len(clients), byID: make(map[ownerID]*owner)},
		clock:     nodeClock{epoch: time.Now()},
		voteSlots: make(chan struct{}, maxConcurrentVotes),
	}
	b.lister = server.NewLister(b.scan, b.inspectForList)
	for _, client := range clients {
		if err := b.addNode(client); err != nil {
			return nil, err
		}
	}
	return b, nil
}

func (b *Backend) addNode(client redis.UniversalClient) error {
	index := len(b.nodes)
	if err := server.Validate(client); err != nil {
		return fmt.Errorf("client %d: %w", index, err)
	}
	conn := server.New(client, server.Config{Prefix: b.opts.Prefix, QuorumNode: true})
	if conn.Cluster != nil {
		return fmt.Errorf("redislock: client %d is a cluster, must be one primary: %w", index, errors.ErrUnsupported)
	}
	for _, other := range b.nodes {
		if conn.Single != nil && conn.Single == other.conn.Single {
			return server.Package.Invalidf("clients %d and %d are the same", other.index, index)
		}
	}
	b.nodes = append(b.nodes, &node{index: index, conn: conn, err: errConnecting})
	return nil
}

// Properties implements [driver.Backend].
func (b *Backend) Properties() driver.Properties {
	return driver.Properties{Name: "redis-quorum", Tokens: driver.TokensClock, MinTTL: minTTL, LivenessWindow: b.opts.LivenessWindow}
}

// Close implements [driver.Backend]. It waits for the requests to slower nodes, and
// repeats the releases and rollbacks that nodes have missed.
func (b *Backend) Close() error {
	b.tasks.Stop()
	b.tasks.Wait()
	b.flushBacklogs()
	return nil
}

// spawn runs f, which must limit its own duration, even after Close: a vote in progress
// still has to roll back.
func (b *Backend) spawn(f func()) {
	if !b.tasks.Go(f) {
		go f()
	}
}
