package etcdlock

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/backend/tickets"
)

// renewal is the state of one grant during Extend.
type renewal struct {
	*driver.Renewal
	e *entry // nil unless the ticket is believed to hold the lock
}

// Extend implements [driver.Backend]. Leases are renewed in the background, so it
// verifies that the tickets exist, and moves those whose lease is too short or too old.
func (b *Backend) Extend(ctx context.Context, batch []driver.Renewal) {
	start, err := time.Now(), b.ready(ctx)
	if storeerr.FailAll(batch, err); err != nil {
		return
	}
	for chunk := range slices.Chunk(batch, maxReads) {
		renewals, hedgeDelay := make([]*renewal, len(chunk)), time.Second
		for i := range chunk {
			renewals[i] = &renewal{Renewal: &chunk[i]}
			hedgeDelay = min(hedgeDelay, class(chunk[i].Lease.TTL)/12)
		}
		unknown := b.verifyGrants(ctx, renewals, hedgeDelay)
		b.findGrants(ctx, unknown, hedgeDelay)
		b.renewAgedSessions(ctx, renewals, 2*time.Since(start))
		b.extendGrants(ctx, renewals, start)
	}
}

// verifyGrants reads the tickets that have entries. It returns the renewals whose
// tickets have none, or are gone.
func (b *Backend) verifyGrants(ctx context.Context, renewals []*renewal, hedgeDelay time.Duration) (unknown []*renewal) {
	var known []*renewal
	var reads []clientv3.Op
	b.mu.Lock()
	for _, r := range renewals {
		if e := b.entries[entryID{r.Lease.Key, r.Lease.Owner}]; e != nil && e.rev == r.Lease.Token && e.granted {
			r.e, known, reads = e, append(known, r), append(reads, clientv3.OpGet(e.name))
			e.lease.Session().RenewSoon()
		} else {
			unknown = append(unknown, r)
		}
	}
	b.mu.Unlock()
	results, err := b.readEach(ctx, reads, hedgeDelay)
	b.mu.Lock()
	defer b.mu.Unlock()
	for i, r := range known {
		if r.Err = err; err == nil && !b.verify(r.e, results[i].kvs(0)) {
			b.drop(r.e)
			r.e, r.Err, unknown = nil, lostError(r.Lease, false), append(unknown, r)
		}
	}
	return unknown
}

// findGrants looks for grants in their locks' queues. For a lost grant, the queue
// shows whether somebody else has the lock.
func (b *Backend) findGrants(ctx context.Context, renewals []*renewal, hedgeDelay time.Duration) {
	var keys []string
	var reads []clientv3.Op
	for _, r := range renewals {
		if key := r.Lease.Key; !slices.Contains(keys, key) {
			keys, reads = append(keys, key), append(reads, b.queueOp(key))
		}
	}
	results, err := b.readEach(ctx, reads, hedgeDelay)
	queues := make([][]ticket, len(results))
	for i, r := range results {
		queues[i] = ticketsAmong(b.opts.Prefix, r.kvs(0))
	}
	for _, r := range renewals {
		if i := slices.Index(keys, r.Lease.Key); err == nil {
			r.Err = b.adoptGrant(r, queues[i], results[i].rev)
		} else if r.Err == nil {
			r.Err = err
		}
	}
}

func (b *Backend) adoptGrant(r *renewal, list []ticket, readAt int64) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	i := findOwner(list[:tickets.Holders(list)], r.Lease.Owner, r.Lease.Token)
	if i < 0 || r.Lease.Token == 0 || r.Err != nil {
		return lostError(r.Lease, len(list) > 0)
	}
	if r.e = b.adopt(list[i], readAt); r.e == nil {
		return errConflict
	}
	r.e.granted = true
	return nil
}

// renewAgedSessions renews the leases that a stall has left too old. That takes one
// request for each, whereas moving their tickets takes a write for each ticket. It waits
// only for a limited time, because keep-alives may be blocked while other requests work.
func (b *Backend) renewAgedSessions(ctx context.Context, renewals []*renewal, limit time.Duration) {
	var aged []*session
	b.mu.Lock()
	for _, r := range renewals {
		if r.Err != nil {
			continue
		}
		if s := r.e.lease.Session(); s.WorthRenewing() && !s.Lasts(0) && !slices.Contains(aged, s) {
			aged = append(aged, s)
		}
	}
	b.mu.Unlock()
	if len(aged) == 0 {
		return
	}
	ctx, cancel := task.HalfOf(ctx)
	defer cancel()
	ctx, stop := context.WithTimeout(ctx, limit)
	defer stop()
	var wg sync.WaitGroup
	for _, s := range aged {
		wg.Go(func() { _ = b.sessions.Renew(ctx, s) }) // otherwise the tickets move
	}
	wg.Wait()
}

// extendGrants completes the renewals. Moves run concurrently, so they are batched.
func (b *Backend) extendGrants(ctx context.Context, renewals []*renewal, start time.Time) {
	var moves sync.WaitGroup
	for _, r := range renewals {
		if r.Err = b.diagnose(r.Err); r.Err != nil || b.complete(r, start) == nil {
			continue
		}
		moves.Go(func() {
			r.Err = b.run(ctx, func() error {
				if err := b.ensureLease(ctx, r.e, r.Lease.TTL); err != nil && !errors.Is(err, errConflict) {
					return err
				}
				return b.complete(r, start)
			})
		})
	}
	moves.Wait()
}

// complete fills in a renewal. It returns errConflict if the ticket must move first.
func (b *Backend) complete(r *renewal, start time.Time) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.e.dropped {
		return lostError(r.Lease, false)
	}
	if !r.e.lease.Lasts(r.Lease.TTL) {
		r.e.ttl = r.Lease.TTL
		return errConflict
	}
	r.Lease.TTL, r.Lease.Age = r.e.lease.Term(start)
	return nil
}
