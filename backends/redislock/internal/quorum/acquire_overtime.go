package quorum

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
)

// On slow nodes a vote takes two round trips, because the nodes reject a proposal that is
// a second old and the token must then be committed. If the caller's deadline ended the
// vote, the retry would have to cancel it and begin again, and might never succeed. Such a
// vote therefore goes on. The retry waits for it, and finds the grant in one round trip.

const (
	// slowLatency is the latency from which votes get overtime.
	slowLatency = time.Second
	// overtimeTrips allows two round trips for a new connection, and the vote and the commit.
	overtimeTrips = 4
)

// overtime returns how long a vote goes on after its caller's deadline. It is 0 if a
// majority has been quick: a vote that is late then has probably met dead connections.
func (b *Backend) overtime() time.Duration {
	var slow []time.Duration
	for _, n := range b.nodes {
		if latency := n.conn.Latency(); latency >= slowLatency {
			slow = append(slow, latency)
		}
	}
	if len(b.nodes)-len(slow) >= b.majority {
		return 0
	}
	return overtimeTrips * slices.Max(slow)
}

// decideWithOvertime is decide, but leaves the vote running if the deadline of ctx passes.
func (v *vote) decideWithOvertime(ctx context.Context, overtime time.Duration) (driver.Lease, error) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return v.decide(ctx)
	}
	voteCtx, cancel := context.WithDeadline(context.WithoutCancel(ctx), deadline.Add(overtime))
	done := make(chan struct{})
	stop := func() {
		cancel()
		<-done
	}
	ref := v.b.owners.open(v.req.Key, v.req.Owner)
	ref.beginOvertime(stop)
	var lease driver.Lease
	var err error
	v.b.spawn(func() {
		defer close(done)
		defer cancel()
		defer ref.close()
		defer context.AfterFunc(v.b.tasks.Context(), cancel)()
		lease, err = v.decide(voteCtx)
	})
	select {
	case <-done:
	case <-ctx.Done():
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return driver.Lease{}, fmt.Errorf("redislock: the nodes are slow: %w", server.NoResponse(ctx))
		}
		stop()
	}
	return lease, err
}

func (o *owner) beginOvertime(stop func()) {
	o.table.mu.Lock()
	defer o.table.mu.Unlock()
	o.endOvertime = stop
}

// stopVote ends a vote that has outlasted its caller. A release calls it first, so that the
// vote's rollback, which can restore a ticket, is sent before the release.
func (o *owner) stopVote() {
	o.table.mu.Lock()
	stop := o.endOvertime
	o.table.mu.Unlock()
	if stop != nil {
		stop()
	}
}
