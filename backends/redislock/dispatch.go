package redislock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/driver"
)

const (
	// maxFlushes is how many batches are on their way at once. If none of them has
	// got on for as long as stalled, there can be one more, so that connections
	// which hang do not hold up the rest; and up to maxExtra, each after twice the
	// time, as a server that is only slow is not helped by more of them.
	maxFlushes = 3
	stalled    = 20 * time.Millisecond
	maxExtra   = 8
	// maxBatch bounds the calls in one batch. Nor has one more than its share of all
	// calls, unless they are as few as smallBatch: the client is to have something to do
	// while the server works.
	maxBatch   = 128
	smallBatch = 4
	// maxTogether bounds the calls in one command, which the server carries out
	// without looking at anybody else.
	maxTogether = 32

	// These bound the pause between retries while a cluster slot migrates.
	minMigrationPause = 5 * time.Millisecond
	maxMigrationPause = 200 * time.Millisecond
)

// dispatcher sends script calls to Redis. Concurrent calls share a pipeline; a single
// call is sent at once. Other goroutines do the I/O, so a call returns when its context
// ends, whatever the client's timeouts are.
type dispatcher struct {
	client redis.UniversalClient
	// cluster is the underlying client if that is a cluster client, or nil.
	cluster *redis.ClusterClient
	// replicas is how many replicas must acknowledge what a call has written,
	// within timeout.
	replicas int
	timeout  time.Duration
	// spread says that one command may not touch several locks, as their records
	// lie in different slots.
	spread     atomic.Bool
	unanswered unansweredSet

	mu      sync.Mutex
	queue   []*call
	sent    int // how many calls are on their way in batches
	flushes map[*flush]struct{}
	tracked map[string][]chan struct{} // by owner; closed when the call returns
}

// flush is a goroutine that sends batches.
type flush struct {
	since time.Time // when the batch under way was sent
}

// call is one call of a script.
type call struct {
	ctx    context.Context
	script *script
	keys   []string
	args   []any
	// shared are the arguments behind those. Calls go into one command if these are
	// the same.
	shared []any
	// ack says that the replicas have to acknowledge it.
	ack bool
	// failIfMigrating returns TRYAGAIN to the caller instead of retrying.
	failIfMigrating bool
	// owners are the owners that the call acts for. Their unanswered requests are
	// cancelled before it is sent.
	owners []string
	// tracked makes awaitTracked wait for this call, which must have one owner.
	tracked bool
	// over says of a tracked call that its owner has given up, so that it must
	// not be sent any more. It may be nil.
	over func() bool

	id        requestID // set if the script is cancellable
	queued    bool      // guarded by dispatcher.mu
	abandoned bool      // the caller left after it was sent; guarded by dispatcher.mu
	cmd       command
	// place is the call's place in the command, from 1, if that makes others, too.
	place int
	// alone says that the call needs a command of its own.
	alone bool
	reply any
	// unacked is why the replicas did not acknowledge the call, or nil.
	unacked *ServerError
	err     error
	done    chan struct{}
}

// command is a Redis command that the client must not repeat by itself: only
// then does a failure to connect mean that nothing was sent.
type command struct{ *redis.Cmd }

func (command) NoRetry() bool { return true }

func newCommand(ctx context.Context, args ...any) command {
	return command{redis.NewCmd(ctx, args...)}
}

func newDispatcher(client redis.UniversalClient, replicas int, timeout time.Duration) *dispatcher {
	d := &dispatcher{
		client: client, replicas: replicas, timeout: timeout,
		flushes: make(map[*flush]struct{}), tracked: make(map[string][]chan struct{}),
	}
	if cluster, ok := asCluster(client); ok {
		d.cluster = cluster
		d.spread.Store(true)
	}
	return d
}

// run makes a call and returns the reply of the script.
func (d *dispatcher) run(ctx context.Context, s *script, keys []string, args ...any) (any, error) {
	return d.do(&call{ctx: ctx, script: s, keys: keys, args: args})
}

// do makes a call and returns the reply of the script.
func (d *dispatcher) do(c *call) (any, error) {
	if c.tracked {
		defer d.track(c.owners[0])()
		// Checked after track: a release either sees this call or is seen here.
		if c.over != nil && c.over() {
			return nil, notApplied(errors.New("redislock: the request was withdrawn"))
		}
	}
	if err := d.cancelUnanswered(c.ctx, c.owners); err != nil {
		return nil, err
	}
	if c.script.cancellable {
		c.identify()
	}
	c.ack = c.ack && d.replicas > 0
	reply, err := d.roundTrip(c)
	if c.failIfMigrating || !isMigrating(err) {
		return reply, err
	}
	for wait := minMigrationPause; isMigrating(err); wait = min(2*wait, maxMigrationPause) {
		pause(c.ctx, wait)
		reply, err = d.roundTrip(c)
	}
	if err != nil && c.ctx.Err() != nil {
		err = fmt.Errorf("%w (the key's cluster slot is migrating; see redis-cli --cluster check)", err)
	}
	return reply, err
}

// roundTrip sends a call once and waits for its reply or the end of its context.
func (d *dispatcher) roundTrip(c *call) (any, error) {
	if err := c.ctx.Err(); err != nil {
		return nil, notApplied(err)
	}
	d.mu.Lock()
	c.queued, c.done = true, make(chan struct{})
	d.queue = append(d.queue, c)
	d.start()
	d.mu.Unlock()
	select {
	case <-c.done:
	case <-c.ctx.Done():
		if err := d.abandon(c); err != nil {
			return nil, err
		}
	}
	return d.result(c)
}

func (d *dispatcher) result(c *call) (any, error) {
	if c.err == nil {
		return c.reply, nil
	}
	if addr, moved := redis.IsMovedError(c.err); moved && d.cluster == nil {
		return nil, problem(ProblemCluster, c.err, "%s has the key; use redis.NewClusterClient or a redis+cluster:// URL", addr)
	}
	err := classify(c.err)
	_, said := serverSays(c.err)
	switch {
	case !said && (is(err, ProblemNotRedis) || is(err, ProblemTLS) && !untrusted(err)):
		// The server passed the setup check, so the reply was corrupted in transit and
		// the call may have been applied.
		err = fmt.Errorf("redislock: %w", c.err)
	case d.cluster != nil && errors.Is(c.err, redis.ErrClosed):
		// The node has left the cluster; the client will use another one.
		err = fmt.Errorf("%w: redislock: %w", driver.ErrNotApplied, c.err)
	case !said && errors.Is(c.err, c.ctx.Err()) && !withoutEffect(err):
		err = d.noReply(c.ctx)
	}
	return nil, err
}

// unknownScript reports whether the server lacks the script, and so did nothing.
func (c *call) unknownScript() bool {
	return c.err != nil && redis.HasErrorPrefix(c.err, "NOSCRIPT")
}

// abandon ends a call whose context has ended. It returns nil if the reply has arrived.
func (d *dispatcher) abandon(c *call) error {
	err := d.noReply(c.ctx)
	d.mu.Lock()
	defer d.mu.Unlock()
	select {
	case <-c.done:
		return nil
	default:
	}
	if c.queued {
		d.queue = slices.DeleteFunc(d.queue, func(other *call) bool { return other == c })
		return notApplied(err)
	}
	c.abandoned = true
	if c.script.cancellable {
		d.unanswered.add(c.id, c.owners...)
	}
	return err
}

// noReply is the error of a call whose context ended while it waited for the server.
func (d *dispatcher) noReply(ctx context.Context) error {
	return fmt.Errorf("redislock: %s: %w", serverName(d.client), noReply(ctx))
}

// start makes sure that somebody sends what is in the queue. The mutex is held.
func (d *dispatcher) start() {
	if n := len(d.flushes); n >= maxFlushes {
		var newest time.Time
		for f := range d.flushes {
			if f.since.After(newest) {
				newest = f.since
			}
		}
		if n >= maxFlushes+maxExtra || time.Since(newest) < stalled<<(n-maxFlushes) {
			return
		}
	}
	f := &flush{since: time.Now()}
	d.flushes[f] = struct{}{}
	go d.flush(f)
}

// flush sends batches until the queue is empty.
func (d *dispatcher) flush(f *flush) {
	n := 0
	for {
		d.mu.Lock()
		d.sent -= n
		n = min(len(d.queue), maxBatch)
		if d.cluster == nil { // in a cluster, each node gets only a part of the batch
			n = min(n, max(smallBatch, (len(d.queue)+d.sent)/maxFlushes))
		}
		if n == 0 {
			delete(d.flushes, f)
			d.mu.Unlock()
			return
		}
		batch := make([]*call, n)
		copy(batch, d.queue)
		clear(d.queue[:n])
		d.queue = d.queue[:copy(d.queue, d.queue[n:])]
		for _, c := range batch {
			c.queued = false
		}
		d.sent += n
		f.since = time.Now()
		d.mu.Unlock()
		if d.cluster != nil {
			d.sendApart(batch)
		} else {
			d.send(batch)
		}
	}
}

// send sends a batch and answers its calls.
func (d *dispatcher) send(batch []*call) {
	err := guarded(func() error {
		d.carry(batch)
		return nil
	})
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, c := range batch {
		if err != nil && c.err == nil && c.reply == nil {
			c.err = err
		}
		if c.script.cancellable {
			d.recordOutcome(c)
		}
		close(c.done)
	}
}
