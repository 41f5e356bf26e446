package etcdlock

import (
	"context"
	"errors"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
)

var errDetached = storeerr.NotApplied(errors.New("etcdlock: the lock has been detached from its session"))

// Detach implements [driver.Detacher]. It moves the ticket to a lease of its own, which
// nobody renews or revokes. etcd restarts that lease when it elects a leader, unless lease
// checkpoints are enabled.
func (b *Backend) Detach(ctx context.Context, key, owner string, ttl time.Duration) error {
	if err := b.ready(ctx); err != nil {
		return err
	}
	e, rev := b.beginDetach(entryID{key, owner})
	lost := lostError(driver.Lease{Key: key, Token: rev}, false)
	if e == nil {
		return lost
	}
	lease, err := b.grantLease(ctx, (ttl + time.Second - 1).Truncate(time.Second))
	if err != nil {
		return storeerr.NotApplied(b.classify(ctx, err))
	}
	// A move in flight compares an earlier write, so it cannot apply after this one.
	put := clientv3.OpPut(e.name, value{owner, ttl, e.made}.String(), clientv3.WithLease(lease.Data.id))
	r, err := b.commit(ctx, txn{conds: []clientv3.Cmp{createdAt(e.name, rev)}, then: []clientv3.Op{put}})
	if err != nil {
		return b.classify(ctx, err)
	}
	if !r.succeeded {
		return lost
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.observe(e, rev, r.rev, lease.Data.id)
	b.tasks.Go(func() { b.discardAfter(e, ttl) })
	return nil
}

// beginDetach returns the entry of a grant and its revision, or nil. From then on no
// renewal moves the ticket to a session, with which it would end.
func (b *Backend) beginDetach(id entryID) (*entry, int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	e := b.entries[id]
	if e == nil || !e.granted {
		return nil, 0
	}
	e.detached = true
	return e, e.rev
}

// discardAfter keeps a detached ticket's entry, which reserves its name, until its TTL ends.
func (b *Backend) discardAfter(e *entry, ttl time.Duration) {
	if task.Sleep(b.tasks.Context(), ttl) != nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if !e.dropped {
		b.discard(e)
	}
}
