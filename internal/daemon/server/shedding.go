package server

import (
	"context"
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
	// While reads are shed, this many run at a time. Others are refused after readGrace.
	narrowScans, narrowLookups = 1, 8
	readGrace                  = 250 * time.Millisecond

	// At acquireDelay, this many new acquisitions may be at the store. The limit falls in
	// proportion to the delay, down to minStarting.
	maxStarting, minStarting = 2 * apiconv.MaxSteps, 32

	minRetryAfter, maxRetryAfter = 500 * time.Millisecond, 2 * time.Second
)

// shedder decides which requests an overloaded node refuses.
type shedder struct {
	congestion

	scans                      *semaphore.Weighted
	narrowScans, narrowLookups *semaphore.Weighted
	// refusals limits refused reads. A refusal costs CPU time too, and a caller that ignores
	// Retry-After returns at once. Beyond this rate reads wait, which costs nothing.
	refusals *rate.Limiter
}

func newShedder() *shedder {
	return &shedder{
		scans:         semaphore.NewWeighted(maxScans),
		narrowScans:   semaphore.NewWeighted(narrowScans),
		narrowLookups: semaphore.NewWeighted(narrowLookups),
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
func (s *shedder) admitRead(ctx context.Context, narrow *semaphore.Weighted, limits ...*semaphore.Weighted) error {
	e := exchangeOf(ctx)
	if s.delay() > readDelay {
		brief, cancel := context.WithTimeout(ctx, readGrace)
		defer cancel()
		if !e.take(brief, narrow) && (s.refusals.Allow() || !e.take(ctx, narrow)) {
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
