package cas

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	// maxReclaimed bounds the deletions of one attempt to make room.
	maxReclaimed = 64
	// roomDelay is how long a store may take to credit a deletion to its quota. It is below
	// the default timeout of a call, which should end with the store's error.
	roomDelay = 4 * time.Second
)

// reclaimer lets the keys of one backend share a search for free records.
type reclaimer struct {
	turn chan struct{} // capacity 1; holds a value during a search, and guards the other fields
	// searched is when the last search began. Until credited, the store may still count the
	// records that this backend has deleted.
	searched, credited time.Duration
}

// writeOrMakeRoom is write. If the store has no room for a new record, it deletes those of
// free keys and tries again. The regular sweep starts only once a key has its record.
func (b *Backend) writeOrMakeRoom(ctx context.Context, overdue <-chan struct{}, version string, w Write) (Record, error) {
	giveUp := b.now() + roomDelay
	for failures := 0; ; failures++ {
		sent := b.now()
		rec, err := b.write(ctx, overdue, version, w)
		if version != "" || !errors.Is(err, ErrFull) {
			return rec, err
		}
		if failures > 0 && b.now() >= giveUp || !b.makeRoom(ctx, sent) {
			return rec, err
		}
		if task.Sleep(ctx, min(task.Backoff(failures), giveUp-b.now())) != nil {
			return rec, err
		}
	}
}

// makeRoom reports whether a creation that was sent at this time is worth repeating.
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
			if err == nil && v.vacant(b.now()) && !b.awaitsFirstGrant(v, rec) {
				free = append(free, rec)
			}
		}
		return len(free) < maxReclaimed
	})
	slices.SortStableFunc(free, func(a, b Record) int { return a.Written.Compare(b.Written) })
	return free[:min(len(free), maxReclaimed)]
}

// awaitsFirstGrant reports whether a record has just been created. Two clients that want the
// last free place would otherwise delete each other's.
func (b *Backend) awaitsFirstGrant(v *view, rec Record) bool {
	return v.Sequence == 0 && b.wallClock(rec).Sub(rec.Written) < idleTime
}
