package etcdlock

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// requestReload schedules a new snapshot of a lock. The mutex is held.
func (l *listener) requestReload(t *trackedLock) {
	l.reloads[t] = struct{}{}
	signal(l.haveReload)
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
	ctx, cancel := context.WithTimeout(ctx, watchTimeout)
	defer cancel()
	reads := make([]clientv3.Op, len(locks))
	for i, t := range locks {
		reads[i] = clientv3.OpGet(lockBase(b.opts.Prefix, t.key), clientv3.WithRange(lockEnd(b.opts.Prefix, t.key)), byCreation)
	}
	resp, err := hedged(ctx, len(b.client.Endpoints()), time.Second, func(ctx context.Context) (*pb.TxnResponse, error) {
		resp, _, err := b.txn(ctx, nil, reads, nil)
		return resp, err
	}, nil)
	if half := len(locks) / 2; half > 0 && tooMany(err) {
		return errors.Join(l.reload(ctx, locks[:half]), l.reload(ctx, locks[half:]))
	}
	if err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for i, t := range locks {
		// Acquire has checked that no unknown record is ahead of a tracked ticket.
		t.loadSnapshot(ticketsAmong(b.opts.Prefix, resp.Responses[i].GetResponseRange().Kvs), resp.Header.Revision)
		t.advance()
	}
	return nil
}
