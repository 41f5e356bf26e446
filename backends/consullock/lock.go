package consullock

import (
	"context"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

const (
	// contentionWindow is how long a lock counts as contended after a request met
	// another ticket. It is also how long an idle lock's state is kept.
	contentionWindow = time.Second
	// snapshotLifetime is how long requests reuse a snapshot.
	snapshotLifetime = 2 * time.Second
	// maxMarkerPause ends the retries of a marker's cleanup.
	maxMarkerPause = time.Hour
)

// lock is the backend's state for one key. Backend.mu guards it.
type lock struct {
	b         *Backend
	key, base string
	entries   map[string]*entry // by owner

	snapshot    snapshot
	readAt      time.Time // when the whole queue was last read
	contendedAt time.Time
	marked      bool // a released ticket may have left the marker behind
	lingering   bool

	waiters       []*entry // by create index
	watch         *watch
	watchFailures int // used only by the watch, without the mutex
}

// refreshLock reads a lock for acquisitions, and keeps the snapshot.
func (b *Backend) refreshLock(ctx context.Context, key string) (snapshot, error) {
	ctx, cancel := context.WithTimeout(ctx, backgroundTimeout)
	defer cancel()
	snap, err := b.read(ctx, b.base(key))
	if err == nil {
		snap, err = b.reapOrphans(ctx, snap)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if l := b.locks[key]; l != nil && err == nil {
		l.snapshot, l.readAt = snap, time.Now()
	}
	return snap, err
}

// recent returns the last snapshot, or an empty one if that is too old. The caller holds the mutex.
func (l *lock) recent() snapshot {
	if time.Since(l.readAt) > snapshotLifetime {
		return snapshot{}
	}
	return l.snapshot
}

func (l *lock) contended() bool { return time.Since(l.contendedAt) < contentionWindow }

// forgetIfIdle drops the state of a lock without entries. The caller holds the mutex.
func (l *lock) forgetIfIdle() {
	switch {
	case len(l.entries) > 0 || l.lingering:
	case l.marked || l.contended():
		l.lingering = l.b.tasks.Go(l.linger)
	default:
		delete(l.b.locks, l.key)
	}
}

// linger delays the cleanup of an idle lock, so that a busy one does not pay for it
// with every release. Close ends the delay.
func (l *lock) linger() {
	_ = task.Sleep(l.b.tasks.Context(), contentionWindow)
	l.b.mu.Lock()
	cleanUp := l.marked && len(l.entries) == 0
	l.lingering, l.marked = false, l.marked && !cleanUp
	l.forgetIfIdle()
	l.b.mu.Unlock()
	// The key may never be used again, so nobody else would delete the marker.
	backoff := pace.Backoff{First: contentionWindow, Max: maxMarkerPause}
	for failures := 1; cleanUp && l.deleteMarker() != nil; failures++ {
		pause := backoff.Ceiling(failures)
		if pause == maxMarkerPause || l.b.tasks.Stopped() {
			return
		}
		_ = task.Sleep(l.b.tasks.Context(), pause)
	}
}

// deleteMarker deletes the marker of an empty queue.
func (l *lock) deleteMarker() error {
	ctx, cancel := context.WithTimeout(l.b.cleanup, backgroundTimeout)
	defer cancel()
	snap, err := l.b.read(ctx, l.base)
	if err == nil && snap.marker != 0 && len(snap.queue) == 0 {
		_, err = l.b.commit(ctx, write{ops: []api.KVTxnOp{{Verb: api.KVDeleteCAS, Key: l.base + markerName, Index: snap.marker}}})
	}
	return err
}

// noteDeleted removes tickets from the kept snapshot.
func (l *lock) noteDeleted(deleted ...*ticket) {
	l.b.mu.Lock()
	defer l.b.mu.Unlock()
	l.snapshot = l.snapshot.without(deleted...)
}
