package server

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"

	"github.com/go-dlm/dlm/internal/apiconv"
)

// While renewals are delayed, a node sheds reads, and after a longer delay new
// acquisitions. It narrows both and does not stop them, because a slow store must still
// serve its callers. Renewals, releases and ticket refreshes are never shed.
const (
	readDelay    = 100 * time.Millisecond
	acquireDelay = 250 * time.Millisecond

	// maxScans limits the listings and history queries of all clients, whatever the delay.
	// One can cost as much as thousands of renewals.
	maxScans = 4
	// While reads are shed, this many run at a time.
	narrowScans, narrowLookups = 1, 8
	// maxWaitingReads of each kind may wait for their turn. Further ones are refused after
	// readGrace. A long wait alone is no sign of a flood: a stall of the host causes one too.
	maxWaitingReads = 64
	readGrace       = 250 * time.Millisecond

	// At acquireDelay, this many new acquisitions may be at the store. The limit falls in
	// proportion to the delay, down to minStarting.
	maxStarting, minStarting = 2 * apiconv.MaxSteps, 32

	minRetryAfter, maxRetryAfter = 500 * time.Millisecond, 2 * time.Second
)

// shedder decides which requests an overloaded node refuses.
type shedder struct {
	congestion

	scans                      *semaphore.Weighted
	narrowScans, narrowLookups *readQueue
	// refusals limits refused reads. A refusal costs CPU time too, and a caller that ignores
	// Retry-After returns at once. Beyond this rate reads wait, which costs nothing.
	refusals *rate.Limiter
}

// readQueue limits one kind of read while renewals are delayed.
type readQueue struct {
	slots   *semaphore.Weighted
	waiting atomic.Int64
}

func newShedder() *shedder {
	return &shedder{
		scans:         semaphore.NewWeighted(maxScans),
		narrowScans:   &readQueue{slots: semaphore.NewWeighted(narrowScans)},
		narrowLookups: &readQueue{slots: semaphore.NewWeighted(narrowLookups)},
		refusals:      rate.NewLimiter(20, 256),
	}
}

func (s *shedder) busy(cause string) error {
	return apiconv.Busy(cause, min(max(s.delay(), minRetryAfter), maxRetryAfter).Round(100*time.Millisecond))
}

// admitLookup waits for the turn of a request that reads one key.
func (s *shedder) admitLookup(ctx context.Context) error {
	return s.admitRead(ctx, s.narrowLookups, exchangeOf(ctx).budget.lookups)
}

// admitScan waits for the turn of a listing or a history query.
func (s *shedder) admitScan(ctx context.Context) error {
	return s.admitRead(ctx, s.narrowScans, exchangeOf(ctx).budget.scans, s.scans)
}

// admitRead takes a slot of each limit, and of the narrow one while renewals are delayed.
// The exchange keeps them until the response is encoded, which can cost more than the read.
func (s *shedder) admitRead(ctx context.Context, narrow *readQueue, limits ...*semaphore.Weighted) error {
	e := exchangeOf(ctx)
	if s.delay() > readDelay {
		if !s.awaitTurn(ctx, narrow) {
			return s.busy("renewals are delayed, and go before reads")
		}
	}
	for _, limit := range limits {
		if !e.take(ctx, limit) {
			e.endTurn()
			return s.busy("too many reads are in progress")
		}
	}
	return nil
}

// awaitTurn takes one of a queue's slots. It reports false if the read is refused or ctx ends.
func (s *shedder) awaitTurn(ctx context.Context, q *readQueue) bool {
	e := exchangeOf(ctx)
	position := q.waiting.Add(1)
	defer q.waiting.Add(-1)
	if position > maxWaitingReads {
		brief, cancel := context.WithTimeout(ctx, readGrace)
		defer cancel()
		if e.take(brief, q.slots) {
			return true
		}
		if s.refusals.Allow() {
			return false
		}
	}
	return e.take(ctx, q.slots)
}

// admitAcquisition decides on a new acquisition, while this many others are at the store.
func (s *shedder) admitAcquisition(starting int) error {
	if starting < minStarting {
		return nil
	}
	delay := s.delay()
	if delay <= acquireDelay || time.Duration(starting)*delay < maxStarting*acquireDelay {
		return nil
	}
	return s.busy("renewals are delayed, and go before new acquisitions")
}
