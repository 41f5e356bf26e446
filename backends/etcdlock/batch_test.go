package etcdlock

import (
	"cmp"
	"context"
	"errors"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/go-dlm/dlm/internal/backend/batch"
)

func TestNestedBatch(t *testing.T) {
	nested := func(succeeded bool, ops int) *pb.ResponseOp {
		resp := &pb.TxnResponse{Succeeded: succeeded, Responses: make([]*pb.ResponseOp, ops)}
		return &pb.ResponseOp{Response: &pb.ResponseOp_ResponseTxn{ResponseTxn: resp}}
	}
	for name, c := range map[string]struct {
		responses []*pb.ResponseOp
		err, want error
	}{
		"each call has its own result": {responses: []*pb.ResponseOp{nested(true, 1), nested(false, 0)}},
		"missing response":             {responses: []*pb.ResponseOp{nested(true, 1)}, want: errBadResponse},
		"missing nested response":      {responses: []*pb.ResponseOp{nested(true, 1), nested(true, 0)}, want: errBadResponse},
		"response of another kind":     {responses: []*pb.ResponseOp{nested(true, 1), {}}, want: errBadResponse},
		"a refusal is retried alone":   {err: rpctypes.ErrPermissionDenied, want: batch.ErrSendAlone},
		"a timeout is not retried":     {err: rpctypes.ErrTimeout, want: rpctypes.ErrTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			commit := commitFunc(func(_ context.Context, outer txn) (result, error) {
				if len(outer.otherwise) != 2 || !outer.otherwise[1].IsDelete() {
					t.Error("the outer transaction does not repeat the writes")
				}
				r, err := outer.result(&pb.TxnResponse{Succeeded: true, Responses: c.responses}, 7)
				return r, cmp.Or(c.err, err)
			})
			got, err := commit.nested(t.Context(), []txn{deleteTxn("a", 1), deleteTxn("b", 2)})
			if !errors.Is(err, c.want) || err == nil && (!got[0].succeeded || got[1].succeeded || got[1].rev != 7) {
				t.Errorf("%+v, %v, want error %v", got, err, c.want)
			}
		})
	}
}
