package etcdlock

import (
	"context"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/internal/backend/batch"
)

const (
	// maxBatch leaves room for two access operations per call, and for nesting.
	maxBatch           = 50
	maxBatchesInFlight = 2
)

type commitFunc func(context.Context, txn) (result, error)

// newSender returns a sender that nests concurrent transactions in one.
//
// etcd evaluates all comparisons before it writes, so no call in a batch may change
// what another compares. Creations are therefore keyed by lock, other writes by
// ticket name, and guard keys are never rewritten in a batch.
func newSender(commit commitFunc) *batch.Sender[txn, result] {
	return batch.New(batch.Config[txn, result]{
		Package: pkg, MaxCalls: maxBatch, MaxInFlight: maxBatchesInFlight, One: commit, Many: commit.nested,
	})
}

func (commit commitFunc) nested(ctx context.Context, calls []txn) ([]result, error) {
	outer := txn{then: make([]clientv3.Op, len(calls)), otherwise: make([]clientv3.Op, 0, 2*len(calls))}
	for i, t := range calls {
		outer.then[i] = clientv3.OpTxn(t.conds, t.then, t.otherwise)
		// Older servers check permissions and quota only in the outer transaction,
		// but there they also check the branch that is not taken.
		outer.otherwise = append(outer.otherwise, t.access...)
	}
	r, err := commit(ctx, outer)
	if err != nil && causedByOneCall(err) {
		return nil, batch.ErrSendAlone
	}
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
