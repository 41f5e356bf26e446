package etcdlock

import (
	"context"
	"slices"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/internal/backend/batch"
)

const (
	// maxBatch leaves room for two access operations per call, and for nesting.
	maxBatch           = 50
	maxBatchesInFlight = 2
	// flatPause is how many batches are nested at once after a flat one has failed.
	flatPause = 10
)

type commitFunc func(context.Context, txn) (result, error)

// newSender returns a sender that combines concurrent transactions in one.
//
// etcd evaluates all comparisons before it writes, so no call in a batch may change
// what another compares. Creations are therefore keyed by lock, other writes by
// ticket name, and guard keys are never rewritten in a batch.
func newSender(commit commitFunc) *batch.Sender[txn, result] {
	return batch.New(batch.Config[txn, result]{
		Package: pkg, MaxCalls: maxBatch, MaxInFlight: maxBatchesInFlight, Many: (&combiner{commit: commit}).send,
		One: func(ctx context.Context, t txn) (result, error) { return commit(ctx, t.dequeued()) },
	})
}

type combiner struct {
	commit commitFunc
	pause  atomic.Int64 // batches left until the next flat one
}

func (c *combiner) send(ctx context.Context, calls []txn) (results []result, err error) {
	for i := range calls {
		calls[i] = calls[i].dequeued()
	}
	if c.pause.Add(-1) < 0 {
		results, err = c.flat(ctx, calls)
	}
	if results == nil && err == nil {
		results, err = c.nested(ctx, calls)
	}
	if causedByOneCall(err) {
		return nil, batch.ErrSendAlone
	}
	return results, err
}

// flat applies all calls or none, which is cheapest for the server. It returns nil
// if the calls do not fit, or if a comparison has failed.
func (c *combiner) flat(ctx context.Context, calls []txn) ([]result, error) {
	all := txn{conds: make([]clientv3.Cmp, 0, len(calls)), then: make([]clientv3.Op, 0, len(calls))}
	for _, t := range calls {
		all.conds, all.then = append(all.conds, t.conds...), append(all.then, t.then...)
		for _, g := range t.guards {
			if !slices.Contains(all.guards, g) {
				all.guards = append(all.guards, g)
			}
		}
	}
	if max(len(all.conds)+len(all.guards), len(all.then)) > maxOps {
		return nil, nil
	}
	r, err := c.commit(ctx, all)
	if !r.succeeded {
		c.pause.Store(flatPause)
		return nil, err
	}
	results := make([]result, len(calls))
	for i, t := range calls {
		n := len(t.then)
		results[i], r.responses = result{true, r.responses[:n], r.rev}, r.responses[n:]
	}
	return results, nil
}

// nested lets each call succeed or fail by its own comparisons.
func (c *combiner) nested(ctx context.Context, calls []txn) ([]result, error) {
	outer := txn{then: make([]clientv3.Op, len(calls)), otherwise: make([]clientv3.Op, 0, 2*len(calls))}
	for i, t := range calls {
		outer.then[i] = clientv3.OpTxn(t.comparisons(), t.then, t.otherwise)
		// Older servers check permissions and quota only in the outer transaction,
		// but there they also check the branch that is not taken.
		outer.otherwise = append(outer.otherwise, t.access...)
	}
	r, err := c.commit(ctx, outer)
	results := make([]result, len(calls))
	for i := 0; i < len(calls) && err == nil; i++ {
		results[i], err = calls[i].result(r.responses[i].GetResponseTxn(), r.rev)
	}
	return results, err
}

// causedByOneCall reports whether a batch had no effect, for a reason that may
// not apply to each of its calls.
func causedByOneCall(err error) bool {
	return matches(err, rpctypes.ErrLeaseNotFound, rpctypes.ErrPermissionDenied, rpctypes.ErrRequestTooLarge,
		rpctypes.ErrTooManyOps, rpctypes.ErrDuplicateKey) || mentions(err, "trying to send message larger than max")
}
