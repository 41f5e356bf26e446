package consullock

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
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
	var renewSessions []func() error
	for _, s := range stale {
		renewSessions = append(renewSessions, func() error {
			b.sessions.TryRenew(ctx, s) // a failure only shortens the lease
			return nil
		})
	}
	versions, readErr := b.readVersions(ctx, b.renewalSlots, held, renewSessions...)
	for i := range renewals {
		lease := &renewals[i].Lease
		r := renewal{entry: b.retain(lease.Key, lease.Owner), lease: lease, start: start, versions: versions, readErr: readErr, batched: len(renewals) > 1}
		renewals[i].Err = r.run(ctx)
	}
}

// errReleasing is the result for a lock whose release is not finished. The results
// of a batch arrive together, so waiting for that would delay the other locks.
var errReleasing = storeerr.NotApplied(errors.New("consullock: the lock is being released"))

// renewal is one lease in a call of Extend.
type renewal struct {
	*entry
	lease    *driver.Lease
	start    time.Time
	batched  bool
	versions map[*ticket]uint64 // read since start
	readErr  error
}

// run renews the lease and leaves its entry.
func (r *renewal) run(ctx context.Context) error {
	defer r.leave()
	step := func() error {
		// The manager's next attempt needs the turn, so a dropped request must not keep it.
		ctx, cancel := task.HalfOf(ctx)
		defer cancel()
		return r.attempt(ctx)
	}
	switch {
	case r.tryTurn():
		return r.runTurn(ctx, step)
	case r.batched && r.releases.Load() > 0:
		return errReleasing
	}
	return r.update(ctx, step)
}

func (r *renewal) attempt(ctx context.Context) (err error) {
	if r.batched && r.deleting {
		return errReleasing
	}
	if !r.granted || !r.hasToken(r.lease.Token) || r.versions[r.ticket] != r.ticket.mod || r.pending != nil || r.deleting {
		if r.readErr != nil {
			return r.readErr
		}
		if err := r.verifyHolder(ctx, *r.lease); err != nil {
			return err
		}
	}
	r.versions = nil // another attempt must read again
	r.lease.Age, err = r.grant(ctx, r.start, r.lease.TTL)
	return err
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
