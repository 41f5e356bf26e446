package cas

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

const (
	// maxReclaimed bounds the deletions of one attempt to make room.
	maxReclaimed = 64
	// roomDelay is how long a store may take to credit a deletion to its quota. It is below
	// the default timeout of a call, which should end with the store's error.
	roomDelay = 4 * time.Second
	// raceDelay is how long a quota may count creations that are in flight or have lost a race.
	raceDelay = time.Second
)

// reclaimer lets the keys of one backend share a search for free records.
type reclaimer struct {
	turn chan struct{} // capacity 1; holds a value during a search, and guards the other fields
	// searched is when the last search began. Until credited, the store may still count the
	// records that this backend has deleted.
	searched, credited time.Duration
}

// writeOrMakeRoom writes a record. If the store has no room for a new one, it deletes those of
// free keys and tries again. The regular sweep cannot do that, because a successful creation
// is what starts it.
func (b *Backend) writeOrMakeRoom(ctx context.Context, when repeater, version string, w Write) (Record, error) {
	began := b.now()
	giveUp := began + raceDelay
	for failures := 1; ; failures++ {
		sent := b.now()
		rec, err := b.write(ctx, when, version, w)
		if version != "" || !errors.Is(err, ErrFull) {
			return rec, err
		}
		// A store can check its quota before it notices that another client has created the record.
		if found, err := b.store.Get(ctx, w.Key); err == nil && found.Version != "" {
			return Record{}, ErrConflict
		}
		deleting := failures == 1 || giveUp > began+raceDelay
		if deleting && b.makeRoom(ctx, sent) {
			giveUp = began + roomDelay
		}
		if failures > 1 && b.now() >= giveUp {
			return rec, err
		}
		if task.Sleep(ctx, min(pace.Retry(failures), giveUp-b.now())) != nil {
			return rec, err
		}
	}
}

// makeRoom deletes the records of free keys, after a creation that was sent at this time has
// been refused. It reports whether there are deletions that the quota may not have counted then.
func (b *Backend) makeRoom(ctx context.Context, sent time.Duration) bool {
	r := &b.reclaimer
	select {
	case r.turn <- struct{}{}:
		defer func() { <-r.turn }()
	case <-ctx.Done():
		return false
	}
	if r.searched <= sent {
		r.searched = b.now()
		free := b.freeRecords(ctx)
		if len(free) > 0 && b.deleteRecords(ctx, free) {
			r.credited = b.now() + roomDelay
		}
	}
	return sent < r.credited
}

// freeRecords returns records without a live grant or ticket, the longest unused first. It
// judges them as an acquisition of their keys would.
func (b *Backend) freeRecords(ctx context.Context) (free []Record) {
	asked := b.now()
	// If the store cannot be listed, the caller reports that it is full.
	_ = b.scan(ctx, "", "", sweepPage, func(page []Record) bool {
		for _, rec := range page {
			v, err := b.newView(rec, asked, b.cachedView(rec.Key))
			if err == nil && v.vacant(b.now()) && !b.awaitsFirstGrant(v, rec) && !b.mayBeRenewed(ctx, rec.Key, v) {
				free = append(free, rec)
			}
		}
		return len(free) < maxReclaimed
	})
	slices.SortStableFunc(free, func(a, b Record) int { return a.Written.Compare(b.Written) })
	return free[:min(len(free), maxReclaimed)]
}

// mayBeRenewed reports whether a grant whose timer has ended may live on in its renewal record.
func (b *Backend) mayBeRenewed(ctx context.Context, name string, v *view) bool {
	info, err := b.describe(ctx, name, v)
	return err != nil || len(info.Holders) > 0
}

// awaitsFirstGrant reports whether a record has just been created. Two clients that want the
// last free place would otherwise delete each other's.
func (b *Backend) awaitsFirstGrant(v *view, rec Record) bool {
	return v.Sequence == 0 && b.wallClock(rec).Sub(rec.Written) < idleTime
}
