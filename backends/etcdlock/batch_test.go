package etcdlock

import (
	"cmp"
	"context"
	"errors"
	"slices"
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
				if len(outer.conds) > 0 {
					return result{}, nil // the flat attempt fails
				}
				if len(outer.otherwise) != 2 || !outer.otherwise[1].IsDelete() {
					t.Error("the outer transaction does not repeat the writes")
				}
				r, err := outer.result(&pb.TxnResponse{Succeeded: true, Responses: c.responses}, 7)
				return r, cmp.Or(c.err, err)
			})
			got, err := (&combiner{commit: commit}).send(t.Context(), []txn{deleteTxn("a", 1), deleteTxn("b", 2)})
			if !errors.Is(err, c.want) || err == nil && (!got[0].succeeded || got[1].succeeded || got[1].rev != 7) {
				t.Errorf("%+v, %v, want error %v", got, err, c.want)
			}
		})
	}
}

func TestFlatBatch(t *testing.T) {
	calls := []txn{deleteTxn("a", 1), deleteTxn("b", 2), deleteTxn("c", 3)}
	calls[0].guards, calls[1].guards, calls[2].guards = []guard{{"g", 1}}, []guard{{"g", 1}}, []guard{{"g", 2}}
	responses := []*pb.ResponseOp{{}, {}, {}}
	var sent []int // comparisons in each request
	var failure error
	c := &combiner{commit: func(_ context.Context, all txn) (result, error) {
		sent = append(sent, len(all.comparisons()))
		return result{failure == nil, responses, 7}, failure
	}}
	if got, err := c.send(t.Context(), calls); err != nil || !slices.Equal(got[1].responses, responses[1:2]) {
		t.Errorf("%+v, %v, want one response for each call", got, err)
	}
	failure = rpctypes.ErrTimeout
	for range flatPause + 2 {
		if _, err := c.send(t.Context(), calls); !errors.Is(err, failure) {
			t.Errorf("%v, want the timeout", err)
		}
	}
	if want := slices.Concat([]int{5, 5}, make([]int, flatPause), []int{5}); !slices.Equal(sent, want) {
		t.Errorf("comparisons per request: %v, want %v", sent, want)
	}
}
