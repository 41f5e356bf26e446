package quorum

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

const (
	// maxConcurrentVotes keeps a burst of callers from making every vote time out.
	maxConcurrentVotes = 32
	// splitVotes is how often one call votes while nobody has a majority.
	splitVotes = 5
	// These bound the random pause after a split vote.
	firstSplitPause = 2 * time.Millisecond
	maxSplitPause   = 64 * time.Millisecond
)

// Acquire implements [driver.Backend].
func (b *Backend) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	if req.Mode != driver.Exclusive || req.Limit != 1 {
		return driver.Lease{}, fmt.Errorf("redislock: shared locks and permits on a quorum: %w", errors.ErrUnsupported)
	}
	if err := b.opts.checkTTL(req.TTL); err != nil {
		return driver.Lease{}, err
	}
	if err := b.readyToContact(ctx); err != nil {
		return driver.Lease{}, keepWaiting(req, err)
	}
	ref := b.owners.open(req.Key, req.Owner)
	defer ref.close()
	start, timing := time.Now(), b.opts.scheduleFor(req.TTL)
	timing.owner = ref.owner
	backoff := pace.Backoff{First: firstSplitPause, Max: maxSplitPause}
	for votes := 1; ; votes++ {
		v := &vote{b: b, req: req, owner: ref.owner, timing: timing}
		lease, err := v.run(ctx)
		if votes > 1 && storeerr.HadNoEffect(err) {
			// Not wrapped: an earlier vote may have left a ticket.
			return lease, withContextError(ctx, fmt.Errorf("redislock: voting again: %v", err))
		}
		// A caller without a ticket is never woken, so it outwaits a release on a slow node.
		exhausted := votes >= splitVotes && (req.Enqueue || time.Since(start) > timing.grace)
		if !errors.Is(err, driver.ErrHeld) || !v.isSplit() || exhausted || task.Sleep(ctx, rand.N(backoff.Ceiling(votes))) != nil {
			return lease, err
		}
	}
}

// nodeClock estimates the fastest node's clock. A vote proposes that time as token and
// ticket number, so the nodes usually agree without a second round. Safety does not
// depend on it.
type nodeClock struct {
	epoch   time.Time
	atEpoch atomic.Int64 // the node's time in microseconds
}

func (c *nodeClock) observe(micros int64) {
	if estimate := micros - time.Since(c.epoch).Microseconds(); estimate > c.atEpoch.Load() {
		c.atEpoch.Store(estimate)
	}
}

func (c *nodeClock) now() int64 { return c.atEpoch.Load() + time.Since(c.epoch).Microseconds() }
