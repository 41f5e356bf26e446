package cas

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	// idleTime is how long a backend keeps a free key that it does not use.
	idleTime = 30 * time.Second
	// sweepInterval is the time between two sweeps of a store, by any of its clients.
	sweepInterval = 5 * time.Minute
	sweepPage     = 500
)

// clean deletes idle records for as long as the backend knows any keys.
func (b *Backend) clean() {
	for more := true; more && task.Sleep(b.tasks.Context(), idleTime/2) == nil; {
		ctx, cancel := context.WithTimeout(b.tasks.Context(), idleTime)
		b.deleteRecords(ctx, b.forgetIdleKeys(idleTime))
		cancel()
		b.mu.Lock()
		b.cleaning = len(b.keys) > 0
		more = b.cleaning
		b.mu.Unlock()
	}
}

// forgetIdleKeys drops the keys that are free and have not been used for this long, and
// returns the records to delete. A held key stays, because its view times its leases.
func (b *Backend) forgetIdleKeys(idle time.Duration) (records []Record) {
	b.mu.Lock()
	defer b.mu.Unlock()
	records, b.obsolete = b.obsolete, nil
	now := b.now()
	for name, k := range b.keys {
		if k.writing || now-k.used < idle {
			continue
		}
		k.notify()
		if v := k.view; v != nil && (!v.vacant(now) || now < v.seen+v.longestCover()) {
			continue
		}
		delete(b.keys, name)
		if k.view != nil && k.view.version != "" {
			records = append(records, Record{Key: name, Version: k.view.version})
		}
	}
	return records
}

// retireRenewals schedules the deletion of the renewal records whose grants an acknowledged
// write has removed. A read is not enough: it could come from a server that is behind.
// The mutex is held.
func (k *key) retireRenewals(from, written *view) {
	for i := range from.Grants {
		id := from.idOf(&from.Grants[i])
		renewal := k.renewals[id]
		exists := renewal != nil && renewal.version != "" || !k.holds[id].writing.IsZero()
		if exists && written.grantByID(id) == nil {
			// A last renewal may still be in flight, so the version is unknown.
			k.b.obsolete = append(k.b.obsolete, Record{Key: id.recordKey()})
		}
	}
}

// deleteRecords deletes the records that still have their versions; an empty version matches
// any. It gives up at the first failure, leaves the rest to a sweep, and reports false.
func (b *Backend) deleteRecords(ctx context.Context, records []Record) (complete bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	remove := func(rec Record) (err error) {
		defer b.name.Recover(&err)
		if rec.Version == "" {
			latest, err := b.store.Get(ctx, rec.Key)
			if err != nil || latest.Version == "" {
				return err
			}
			rec.Version = latest.Version
		}
		return b.store.Delete(ctx, rec.Key, rec.Version)
	}
	forEach(records, defaultConcurrency, sweepInterval, func(rec Record) {
		if ctx.Err() == nil {
			if err := remove(rec); err != nil && !errors.Is(err, ErrConflict) {
				cancel()
			}
		}
	})
	return ctx.Err() == nil
}

// sweep deletes the records that other processes have left behind. It judges them as of
// the previous sweep, so that a step of the store's clock does not condemn them all.
func (b *Backend) sweep(asOf time.Time) {
	var err error // the next sweep starts over
	defer b.name.Recover(&err)
	ctx, cancel := context.WithTimeout(b.sweeps.Context(), sweepInterval)
	defer cancel()
	err = b.scan(ctx, "", "", sweepPage, func(page []Record) bool {
		var abandoned []Record
		for _, rec := range page {
			if b.abandoned(rec, asOf) {
				abandoned = append(abandoned, rec)
			}
		}
		b.deleteRecords(ctx, abandoned)
		return true
	})
}

func (b *Backend) abandoned(rec Record, asOf time.Time) bool {
	s, err := decodeState(b.name, rec)
	if err != nil || rec.Written.After(asOf) {
		return false
	}
	// If the store's time is unknown, asOf may come from a client's clock. It then becomes
	// zero, so that only empty records are deleted.
	if rec.Now.Before(asOf) {
		asOf = rec.Now
	}
	b.stamp(&s, rec.Written)
	s.Grants = withCoversOutside(s.Grants) // a renewal record can keep a grant until its cover ends
	if slices.ContainsFunc(s.Grants, func(e entry) bool { return b.spared(e) > 0 }) {
		return false
	}
	return s.allEnded(func(t timer, extra time.Duration) bool {
		return !b.opts.IgnoreStoreClock && t.Due != 0 && time.Unix(0, t.Due).Add(extra+b.opts.ClockSkew).Before(asOf)
	})
}
