package server

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/internal/backend/task"
)

// go-redis opens a connection for a pipeline that finds no idle one, and with its default
// options the login takes three round trips. A renewal on a slow server has no time for
// that. It therefore waits for the next connection that another pipeline returns.

// takenPoll is how often a reservation checks whether the renewal has taken its connection,
// which go-redis does not report.
const takenPoll = 5 * time.Millisecond

// poolPriority gives renewals the first choice of one node's pipeline connections.
type poolPriority struct {
	client   *redis.Client // nil if it is not known
	inUse    atomic.Int32  // the pipelines in flight
	returned chan struct{} // signaled when one of them ends

	mu       sync.Mutex
	reserved chan struct{} // closed when the reservation ends; nil without one
}

// priorityOf returns the poolPriority of a node, which is nil outside a cluster.
func (c *Conn) priorityOf(node *redis.Client) *poolPriority {
	client, addr := cmp.Or(node, c.Single), addrOf(node)
	c.mu.Lock()
	defer c.mu.Unlock()
	if p := c.priorities[addr]; p == nil || p.client != client {
		c.priorities[addr] = &poolPriority{client: client, returned: make(chan struct{}, 1)}
	}
	return c.priorities[addr]
}

// awaitReservation waits until no renewal has reserved the next connection.
func (p *poolPriority) awaitReservation(ctx context.Context) {
	p.mu.Lock()
	reserved := p.reserved
	p.mu.Unlock()
	if reserved != nil {
		select {
		case <-reserved:
		case <-ctx.Done(): // the pipeline reports it
		}
	}
}

func (p *poolPriority) beginUse() { p.inUse.Add(1) }

func (p *poolPriority) endUse() {
	p.inUse.Add(-1)
	task.Signal(p.returned)
}

// reserve holds other pipelines back, and waits for an idle connection for at most limit.
// The reservation ends when that has been taken, or when the caller calls end.
func (p *poolPriority) reserve(limit time.Duration) (end func()) {
	p.mu.Lock()
	for p.reserved != nil {
		earlier := p.reserved
		p.mu.Unlock()
		<-earlier
		p.mu.Lock()
	}
	p.reserved = make(chan struct{})
	p.mu.Unlock()

	p.awaitIdle(limit)
	// Taking the connection needs no response, so only a slow hook meets this timeout.
	ctx, cancel := context.WithTimeout(context.Background(), stallDelay)
	_, before := p.stats()
	go func() {
		p.awaitTaken(ctx, before)
		p.mu.Lock()
		defer p.mu.Unlock()
		close(p.reserved)
		p.reserved = nil
	}()
	return cancel
}

// awaitTaken waits until the pool has had more hits than before, or has no idle connection.
func (p *poolPriority) awaitTaken(ctx context.Context, before uint32) {
	for task.Sleep(ctx, takenPoll) == nil {
		if idle, hits := p.stats(); idle == 0 || hits != before {
			return
		}
	}
}

// stats returns the number of idle connections in the pipeline pool, and how often one was taken.
func (p *poolPriority) stats() (idle, hits uint32) {
	if p.client == nil {
		return 0, 0
	}
	if stats := p.client.PoolStats().PipelineStats; stats != nil {
		return stats.IdleConns, stats.Hits
	}
	return 0, 0
}

// awaitIdle also opens a connection while it waits, because those in use may be dead.
func (p *poolPriority) awaitIdle(limit time.Duration) {
	if !p.allInUse() {
		return
	}
	ctx, stop := context.WithTimeout(context.Background(), limit)
	defer stop()
	go func() {
		defer stop()
		pingOnce(p.client.WithTimeout(maxDialWait), true)
	}()
	for p.allInUse() && ctx.Err() == nil {
		select {
		case <-p.returned:
		case <-time.After(10 * takenPoll): // the application and pingIdle return theirs without a signal
		case <-ctx.Done():
		}
	}
}

// allInUse reports whether the pool has no idle connection, but can expect one back.
func (p *poolPriority) allInUse() bool {
	if p.client == nil || p.inUse.Load() == 0 {
		return false
	}
	stats := p.client.PoolStats().PipelineStats
	return stats != nil && stats.IdleConns == 0
}
