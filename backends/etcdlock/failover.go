package etcdlock

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	// failoverSuspectAfter is how long a request waits before the term is polled for it.
	failoverSuspectAfter = 500 * time.Millisecond
	termPollInterval     = 200 * time.Millisecond
	// termPollTimeout ends only a poll. The request that waits is given up only for a new term.
	termPollTimeout = time.Second
)

// errLeaderChanged is an unknown outcome: the old leader may have replicated the request.
var errLeaderChanged = errors.New("the cluster's leader changed before the request got a response")

// failoverDetector cancels requests that a failover has probably lost. A follower
// forwards a write to the leader only once. If that leader is dead, the follower
// does not respond until its own timeout, 7s by default.
type failoverDetector struct {
	tasks *task.Group
	poll  func(context.Context) // sends a read that updates term

	term    atomic.Uint64 // Raft term of the latest response; 0 before the first
	polling atomic.Bool
}

// watch returns the context for one request. It ends with the cause
// errLeaderChanged if the request is slow and the term has risen since it began.
func (d *failoverDetector) watch(ctx context.Context) (_ context.Context, stop func()) {
	term := d.term.Load()
	if term == 0 {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(failoverSuspectAfter, func() {
		for d.term.Load() <= term {
			if d.startPoll(); task.Sleep(ctx, termPollInterval) != nil {
				return
			}
		}
		cancel(errLeaderChanged)
	})
	return ctx, func() {
		timer.Stop()
		cancel(nil)
	}
}

// startPoll polls at most once per interval, however many requests are waiting.
func (d *failoverDetector) startPoll() {
	if d.polling.Swap(true) {
		return
	}
	d.tasks.Go(func() {
		defer d.polling.Store(false)
		ctx, cancel := context.WithTimeout(d.tasks.Context(), termPollTimeout)
		defer cancel()
		d.poll(ctx)
		_ = task.Sleep(ctx, termPollInterval)
	})
}

// pollTerm reads an unused key. The read is linearizable, so it needs a working leader.
func (b *Backend) pollTerm(ctx context.Context) {
	_, _ = b.send(ctx, txn{then: []clientv3.Op{clientv3.OpGet(b.opts.Prefix + sessionSection + "term")}})
}
