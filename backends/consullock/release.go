package consullock

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// Release implements [driver.Backend].
func (b *Backend) Release(ctx context.Context, lease driver.Lease) error {
	if err := b.ready(ctx); err != nil {
		return err
	}
	e := b.retain(lease.Key, lease.Owner)
	defer e.leave()
	e.releases.Add(1)
	defer e.releases.Add(-1)
	return e.update(ctx, func() error { return e.release(ctx, lease) })
}

// release deletes the owner's ticket if it has the lease's token, or if that is zero.
func (e *entry) release(ctx context.Context, lease driver.Lease) error {
	matches := func() bool { return e.hasToken(lease.Token) || e.ticket != nil && lease.Token == 0 }
	if matches() {
		if err := e.deleteTicket(ctx); !errors.Is(err, errChanged) {
			return err
		}
	}
	switch snap, err := e.reload(ctx); {
	case err != nil:
		return err
	case matches():
		return errChanged
	case lease.Token != 0:
		return snap.lostError(lease)
	}
	return nil
}

// deleteTicket deletes the known version of the owner's ticket. A pending move
// requires that version too, so it fails afterwards.
func (e *entry) deleteTicket(ctx context.Context) error {
	l := e.lock
	marker := l.base + markerName
	ops := append(deleteOps(l.base, e.ticket, e.delayKey), api.KVTxnOp{Verb: api.KVGetTree, Key: marker})
	out, err := e.send(ctx, write{prefix: marker, ops: ops, urgent: true})
	if err != nil || out.conflict != "" {
		e.deleting = e.deleting || err != nil && !storeerr.HadNoEffect(err)
		return cmp.Or(err, errChanged)
	}
	e.b.mu.Lock()
	defer e.b.mu.Unlock()
	l.snapshot, l.marked = l.snapshot.without(e.ticket), l.marked || len(out.kvs) > 0
	e.record(nil)
	return nil
}

func deleteOps(base string, t *ticket, delayKey bool) []api.KVTxnOp {
	// delete-cas would also succeed if the key were missing.
	ops := []api.KVTxnOp{t.checkOp(), {Verb: api.KVDelete, Key: t.name}}
	if delayKey {
		ops = append(ops, api.KVTxnOp{Verb: api.KVDelete, Key: base + delayName})
	}
	return ops
}

// ForceRelease implements [driver.Forcer].
func (b *Backend) ForceRelease(ctx context.Context, key string, token int64) (removed []driver.HolderInfo, err error) {
	snap, err := b.inspect(ctx, key)
	if err != nil {
		return nil, err
	}
	// Waiters that get the lock during this call keep it.
	targets := snapshot{queue: snap.queue[:snap.holders()]}
	if token != 0 {
		targets.queue = slices.DeleteFunc(slices.Clone(targets.queue), func(t *ticket) bool { return int64(t.create) != token })
	}
	for range maxAttempts {
		left := slices.DeleteFunc(slices.Clone(snap.queue), func(t *ticket) bool { return !targets.contains(t) || t.orphaned() })
		deleted, err := b.commitEach(ctx, left, func(t *ticket) []api.KVTxnOp { return deleteOps(b.base(key), t, t.Kind == mutex) })
		for _, t := range deleted {
			b.noteForced(key, t)
			removed = append(removed, t.describe())
		}
		if err != nil || len(deleted) == len(left) {
			return removed, err
		}
		// The others were released, or moved to another session.
		if snap, err = b.inspect(ctx, key); err != nil {
			return removed, err
		}
	}
	return removed, keptChanging(key)
}

// noteForced notifies a local holder, and schedules the marker's cleanup.
func (b *Backend) noteForced(key string, t *ticket) {
	e := b.retain(key, t.owner)
	defer e.leave()
	b.mu.Lock()
	defer b.mu.Unlock()
	e.forced = t.create
	e.lock.snapshot, e.lock.marked = e.lock.snapshot.without(t), true
}
