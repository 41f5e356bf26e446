package consullock

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// Extend implements [driver.Backend]. It renews the sessions of the grants and
// verifies that their tickets still exist.
func (b *Backend) Extend(ctx context.Context, renewals []driver.Renewal) {
	if err := b.ready(ctx); err != nil {
		storeerr.FailAll(renewals, err)
		return
	}
	start := time.Now()
	held, stale := b.grantsOf(renewals)
	for _, s := range stale {
		b.tryRenew(ctx, s)
	}
	versions, readErr := b.readVersions(ctx, b.renewalSlots, held)
	for i := range renewals {
		lease := &renewals[i].Lease
		verified := versions
		renewals[i].Err = b.update(ctx, lease.Key, lease.Owner, func(e *entry) (err error) {
			if !e.granted || !e.hasToken(lease.Token) || verified[e.ticket] != e.ticket.mod || e.pending != nil || e.deleting {
				if readErr != nil {
					return readErr
				}
				if err := e.verifyHolder(ctx, *lease); err != nil {
					return err
				}
			}
			verified = nil // another attempt must read again
			lease.Age, err = e.grant(ctx, start, lease.TTL)
			return err
		})
	}
}

// grantsOf returns the known tickets of a batch, and their sessions that are worth renewing.
func (b *Backend) grantsOf(renewals []driver.Renewal) (held []*ticket, stale []*session) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, r := range renewals {
		l := b.locks[r.Lease.Key]
		if l == nil {
			continue
		}
		if e := l.entries[r.Lease.Owner]; e != nil && e.granted {
			held = append(held, e.ticket)
			if s := e.member.Session(); s.WorthRenewing() && !slices.Contains(stale, s) {
				stale = append(stale, s)
			}
		}
	}
	return held, stale
}

// verifyHolder reads the lock, and returns nil if the lease holds it. The lease may
// come from another backend.
func (e *entry) verifyHolder(ctx context.Context, lease driver.Lease) error {
	if e.deleting {
		return cmp.Or(e.release(ctx, driver.Lease{}), errChanged)
	}
	snap, err := e.reload(ctx)
	if err == nil && (!e.hasToken(lease.Token) || !snap.holds(e.ticket)) {
		return snap.lostError(lease)
	}
	return err
}
