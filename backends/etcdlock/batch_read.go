package etcdlock

import (
	"context"
	"strconv"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/internal/backend/batch"
)

// reader combines concurrent reads in one transaction, so that the requests in flight do
// not grow with the number of callers.
type reader struct {
	*batch.Sender[clientv3.Op, *clientv3.GetResponse]
	calls atomic.Uint64
}

func (b *Backend) newReader() *reader {
	return &reader{Sender: batch.New(batch.Config[clientv3.Op, *clientv3.GetResponse]{
		Package: pkg, MaxCalls: maxBatch, MaxInFlight: maxBatchesInFlight, One: b.get, Many: b.getMany,
	})}
}

// get is [Backend.get] in a batch.
func (r *reader) get(ctx context.Context, op clientv3.Op) (*clientv3.GetResponse, error) {
	// Reads of one lock can share a batch, so each gets a key of its own.
	return r.Do(ctx, strconv.FormatUint(r.calls.Add(1), 36), op)
}

func (b *Backend) getMany(ctx context.Context, ops []clientv3.Op) ([]*clientv3.GetResponse, error) {
	results, err := b.readEach(ctx, ops, time.Second)
	if causedByOneCall(err) || mentions(err, "message larger than max") {
		return nil, batch.ErrSendAlone
	}
	responses := make([]*clientv3.GetResponse, len(results))
	for i, r := range results {
		responses[i] = &clientv3.GetResponse{Header: &pb.ResponseHeader{Revision: r.rev}, Kvs: r.kvs(0), Count: r.count(0)}
	}
	return responses, err
}
