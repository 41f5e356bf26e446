package etcdlock

import (
	"context"
	"maps"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/internal/backend/task"
)

// requestReload schedules a new snapshot of a lock. The mutex is held.
func (l *listener) requestReload(t *trackedLock) {
	l.reloads[t] = struct{}{}
	task.Signal(l.haveReload)
}

// reloadLoop reads the requested snapshots in batches. An error ends Listen.
func (l *listener) reloadLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.haveReload:
		}
		l.b.mu.Lock()
		locks := slices.DeleteFunc(slices.Collect(maps.Keys(l.reloads)), func(t *trackedLock) bool { return t.watching && !t.stale() })
		clear(l.reloads)
		l.b.mu.Unlock()
		for batch := range slices.Chunk(locks, maxReads) {
			if err := l.reload(ctx, batch); err != nil {
				l.fail(err)
				return
			}
		}
	}
}

func (l *listener) reload(ctx context.Context, locks []*trackedLock) error {
	b := l.b
	ctx, cancel := context.WithTimeout(ctx, b.slowTimeout(watchTimeout))
	defer cancel()
	reads := make([]clientv3.Op, len(locks))
	for i, t := range locks {
		reads[i] = b.queueOp(t.key)
	}
	results, err := b.readEach(ctx, reads, time.Second)
	if err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for i, t := range locks {
		// Acquire has checked that no unknown record is ahead of a tracked ticket.
		t.loadSnapshot(ticketsAmong(b.opts.Prefix, results[i].kvs(0)), results[i].rev)
		t.advance()
	}
	return nil
}
