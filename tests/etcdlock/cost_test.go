package etcdlock_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// countKeys counts the keys that a client reads.
func countKeys(keys *atomic.Int64) func(*clientv3.Config) {
	var count func(*pb.TxnResponse)
	count = func(resp *pb.TxnResponse) {
		for _, op := range resp.GetResponses() {
			keys.Add(int64(len(op.GetResponseRange().GetKvs())))
			count(op.GetResponseTxn())
		}
	}
	return func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			err := invoke(ctx, method, req, reply, cc, opts...)
			switch resp := reply.(type) {
			case *pb.RangeResponse:
				keys.Add(int64(len(resp.Kvs)))
			case *pb.TxnResponse:
				count(resp)
			}
			return err
		}))
	}
}

func TestListReadsOnlyItsPage(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	var keys atomic.Int64
	b := r.backend(nil, countKeys(&keys))
	const locks = 100
	r.Must(errOf(b.AcquireAll(r.Ctx(), several(locks, time.Hour))))
	for _, limit := range []int{1, 10} {
		after := ""
		for range locks / limit {
			page, err := b.List(r.Ctx(), "", after, limit)
			if n := int(keys.Swap(0)); err != nil || len(page) != limit || n > limit+1 {
				t.Fatalf("limit %d: read %d keys for %d locks: %v", limit, n, len(page), err)
			}
			after = page[limit-1].Key
		}
	}
}

// Only joining a queue reads it.
func TestLongQueueIsNotReadAgain(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	var keys atomic.Int64
	b := r.backend(nil, countKeys(&keys))
	next := r.listen(b)
	lease := r.Granted(b, exclusive("k", time.Hour))
	const waiters = 50
	for i := range waiters {
		r.Refused(b, waiting("k", fmt.Sprint(i)))
	}
	r.Until("a poll reads nothing", func() bool {
		keys.Store(0)
		r.Refused(b, waiting("k", fmt.Sprint(waiters-1)))
		return keys.Load() == 0
	})
	for range waiters {
		r.Must(errOf(r.extend(b, lease, lease.TTL)))
		r.Must(b.Release(r.Ctx(), lease))
		lease = next().Lease
	}
	// One key per renewal, and room for snapshots that were still in flight.
	if n := keys.Load(); n > 4*waiters {
		t.Errorf("%d renewals and handovers read %d keys", waiters, n)
	}
}

// With a password, each new stream costs the server a password hash.
func TestKeepAliveStreamIsReused(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	var reused atomic.Bool
	b := r.backend(nil, wrapStream("/LeaseKeepAlive", func(s grpc.ClientStream) grpc.ClientStream {
		return &reusedStream{ClientStream: s, reused: &reused}
	}))
	r.Granted(b, exclusive("k", 4*time.Second))
	r.Until("a stream carries a second renewal", reused.Load)
}

type reusedStream struct {
	grpc.ClientStream
	sent   int
	reused *atomic.Bool
}

func (s *reusedStream) SendMsg(m any) error {
	if s.sent++; s.sent > 1 {
		s.reused.Store(true)
	}
	return s.ClientStream.SendMsg(m)
}
