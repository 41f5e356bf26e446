package etcdlock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/go-dlm/dlm/driver"
)

var errWatchInterrupted error = &driver.UnreachableError{Err: errors.New("the watch stream was interrupted")}

// singleStream keeps clientv3's watcher from reconnecting silently. The manager
// must learn of an outage, so that its waiters poll until Listen is back.
type singleStream struct {
	client pb.WatchClient
	fail   context.CancelCauseFunc
	used   atomic.Bool
}

// Watch implements [pb.WatchClient].
func (s *singleStream) Watch(ctx context.Context, opts ...grpc.CallOption) (pb.Watch_WatchClient, error) {
	if s.used.Swap(true) {
		return nil, errWatchInterrupted
	}
	stream, err := s.client.Watch(ctx, append(opts[:len(opts):len(opts)], grpc.WaitForReady(false))...)
	if err != nil {
		s.fail(err)
		return nil, err
	}
	return strictStream{stream}, nil
}

// strictStream turns the server's rejection of a watch into an error of the stream.
// clientv3's watcher loses track of a rejected watch, and its Close can then block forever.
type strictStream struct{ pb.Watch_WatchClient }

// Recv implements [pb.Watch_WatchClient].
func (s strictStream) Recv() (*pb.WatchResponse, error) {
	r, err := s.Watch_WatchClient.Recv()
	if err == nil && r.Created && (r.Canceled || r.WatchId == clientv3.InvalidWatchID) {
		return nil, errors.New(cmp.Or(r.CancelReason, "the server rejected a watch"))
	}
	return r, err
}

// watchFunc watches a range, or one key if end is empty, for deletions. It calls
// handle with Backend.mu held, first for the watch's creation, and never after
// cancel. Both it and cancel are called with Backend.mu held.
type watchFunc func(start, end string, handle func(*clientv3.WatchResponse)) (cancel func())

// watchWith returns a watchFunc that stops the listener if a watch fails.
//
// Watches start at the current revision: the server serves those that start in
// the past from a loop that runs only every 100ms.
func (l *listener) watchWith(ctx context.Context, watcher clientv3.Watcher) watchFunc {
	return func(start, end string, handle func(*clientv3.WatchResponse)) func() {
		ctx, cancel := context.WithCancel(ctx)
		l.tasks.Go(func() {
			responses := watcher.Watch(ctx, start, clientv3.WithRange(end), clientv3.WithFilterPut(), clientv3.WithCreatedNotify())
			if err := l.receive(ctx, responses, handle); ctx.Err() == nil {
				l.fail(err)
			}
		})
		return cancel
	}
}

func (l *listener) receive(ctx context.Context, responses clientv3.WatchChan, handle func(*clientv3.WatchResponse)) error {
	for r := range responses {
		if err := r.Err(); err != nil {
			return fmt.Errorf("watch: %w", err)
		}
		l.b.mu.Lock()
		if ctx.Err() == nil {
			l.lastResponse = time.Now()
			l.b.revision = max(l.b.revision, r.Header.GetRevision())
			handle(&r)
		}
		l.b.mu.Unlock()
	}
	return errors.New("the server canceled a watch")
}
