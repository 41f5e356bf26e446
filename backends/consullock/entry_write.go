package consullock

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// errLockDelay says that Consul refused to lock a key because of a lock-delay.
var errLockDelay = errors.New("consullock: a lock-delay is in force")

// writeTicket sends operations that store t on a session, and records the result.
// If the outcome is unknown, the entry's next call must reload it.
func (e *entry) writeTicket(ctx context.Context, s *session, t ticket, ops ...api.KVTxnOp) ([]*api.KVPair, error) {
	e.b.mu.Lock()
	e.member.MayMoveTo(s)
	w := write{prefix: e.lock.base, guard: guard{s.GuardKey, uint64(s.Guard)}, ops: ops, urgent: e.granted}
	e.b.mu.Unlock()
	w.latestGuard = e.b.followGuard(ctx, s, w.guard)
	out, err := e.send(ctx, w)
	if storeerr.HadNoEffect(err) || out.conflict != "" {
		e.b.mu.Lock()
		e.member.CancelMove(s)
		e.b.mu.Unlock()
		switch {
		case strings.Contains(out.conflict, lockDelayed):
			err = errLockDelay
		case out.guardFailed:
			err = e.b.readGuard(ctx, s)
		}
		return nil, cmp.Or(err, errChanged)
	}
	for _, kv := range slices.Backward(out.kvs) {
		if kv.Key == t.name && err == nil {
			t.create, t.mod = kv.CreateIndex, kv.ModifyIndex
			e.setTicket(&t)
			return out.kvs, nil
		}
	}
	e.pending = s
	return nil, cmp.Or(err, e.b.hiddenKeys())
}

// followGuard lets a queued write use the guard of the time when it is sent. Otherwise
// the rewrite after one timeout would make every queued write fail. The guard may have
// been rewritten against a caller that has left, so its write keeps the old one.
func (b *Backend) followGuard(caller context.Context, s *session, old guard) func() guard {
	return func() guard {
		b.mu.Lock()
		defer b.mu.Unlock()
		if caller.Err() != nil {
			return old
		}
		return guard{s.GuardKey, uint64(s.Guard)}
	}
}

// send batches a write, unless it is too large.
func (e *entry) send(ctx context.Context, w write) (outcome, error) {
	if len(w.ops) >= maxWriteOps {
		return e.b.commit(ctx, w)
	}
	if w.urgent {
		return e.b.urgentWrites.Do(ctx, e.lock.key, w)
	}
	return e.b.writes.Do(ctx, e.lock.key, w)
}
