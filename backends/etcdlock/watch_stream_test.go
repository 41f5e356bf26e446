package etcdlock

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// rejectingStream rejects every watch, as etcd does for a user without permission.
type rejectingStream struct {
	grpc.ClientStream
	ctx      context.Context
	requests chan struct{}
}

func (s *rejectingStream) Watch(ctx context.Context, _ ...grpc.CallOption) (pb.Watch_WatchClient, error) {
	s.ctx = ctx
	return s, nil
}

func (s *rejectingStream) Send(*pb.WatchRequest) error {
	s.requests <- struct{}{}
	return nil
}

func (s *rejectingStream) Recv() (*pb.WatchResponse, error) {
	select {
	case <-s.requests:
		return &pb.WatchResponse{
			Header: new(pb.ResponseHeader), WatchId: clientv3.InvalidWatchID, Created: true, Canceled: true,
			CancelReason: "etcdserver: permission denied",
		}, nil
	case <-s.ctx.Done():
		return nil, s.ctx.Err()
	}
}

// The deadlock depends on the order of the watcher's goroutines, so the test has many rounds.
func TestWatcherClosesAfterRejectedWatches(t *testing.T) {
	const watches = 8
	for round := range 200 {
		server := &rejectingStream{requests: make(chan struct{}, watches)}
		watcher := clientv3.NewWatchFromWatchClient(&singleStream{client: server, fail: func(error) {}}, clientv3.NewCtxClient(t.Context()))
		responses, closed := make(chan clientv3.WatchResponse, watches), make(chan struct{})
		var watching sync.WaitGroup
		for range watches {
			watching.Go(func() { responses <- <-watcher.Watch(t.Context(), "k") })
		}
		if r := <-responses; r.Err() == nil || !strings.Contains(r.Err().Error(), "permission denied") && !errors.Is(r.Err(), errWatchInterrupted) {
			t.Fatalf("a watch ended with %v, want the server's reason", r.Err())
		}
		go func() {
			defer close(closed)
			_ = watcher.Close()
			watching.Wait()
		}()
		select {
		case <-closed:
		case <-time.After(10 * time.Second):
			t.Fatalf("round %d: the watcher does not close", round)
		}
	}
}
