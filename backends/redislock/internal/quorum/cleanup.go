package quorum

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

// A node that misses a release or a rollback keeps the grant and votes for nobody else.
// The caller is not told, because a majority has decided, so the backend retries.

const (
	// maxBacklog limits the cleanups for one node. Later ones are dropped: a node that
	// has been away for long has missed their grants too.
	maxBacklog = 10_000
	// cleanupBatch is the number of concurrent cleanups on a node that responds.
	cleanupBatch = 64
	// cleanupTimeout limits one retry. It allows for a node that is too slow to vote.
	cleanupTimeout = 10 * time.Second
	// flushTimeout limits all the retries of Close.
	flushTimeout = 2 * time.Second
)

// cleanup is a release or a rollback that a node has not confirmed.
type cleanup struct {
	call server.Call
	// A release has a reference to its owner, and is dropped if that owner has voted
	// since lastVote. A rollback needs neither, because it names its vote.
	owner    *owner
	lastVote int64
	giveUp   time.Time
}

func (c cleanup) discard() {
	if c.owner != nil {
		c.owner.close()
	}
}

// backlog holds one node's cleanups.
type backlog struct {
	mu       sync.Mutex
	queue    []cleanup
	draining bool
}

// add reports whether the caller must start a goroutine to drain the backlog.
func (l *backlog) add(c cleanup) (start bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.queue) >= maxBacklog {
		c.discard()
		return false
	}
	l.queue = append(l.queue, c)
	start, l.draining = !l.draining, true
	return start
}

// next puts failed cleanups at the end and removes up to n from the front. If it returns
// none, draining has ended.
func (l *backlog) next(failed []cleanup, n int) []cleanup {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	l.queue = slices.DeleteFunc(append(l.queue, failed...), func(c cleanup) bool {
		if now.After(c.giveUp) {
			c.discard()
		}
		return now.After(c.giveUp)
	})
	batch := slices.Clone(l.queue[:min(n, len(l.queue))])
	l.queue = slices.Delete(l.queue, 0, len(batch))
	l.draining = len(batch) > 0
	return batch
}

// retryLater repeats a cleanup until the node confirms it, or until the grant and the
// ticket have expired even if they arrived late.
func (b *Backend) retryLater(n *node, c cleanup) {
	c.giveUp = time.Now().Add(2 * max(b.opts.MaxTTL, b.opts.LivenessWindow))
	if n.backlog.add(c) {
		b.tasks.Go(func() { b.drain(b.tasks.Context(), n) }) // otherwise Close sends it
	}
}

// drain sends one cleanup at a time while the node fails.
func (b *Backend) drain(ctx context.Context, n *node) {
	var failed []cleanup
	for failures := 1; ; {
		size := cleanupBatch
		if failures > 0 {
			size = 1
			if task.Sleep(ctx, pace.Retry(failures)) != nil {
				n.backlog.next(failed, 0)
				return
			}
			b.startSetupIfDue()
		}
		batch := n.backlog.next(failed, size)
		if len(batch) == 0 {
			return
		}
		if failed, failures = n.clean(ctx, batch), failures+1; len(failed) < len(batch) {
			failures = 0
		}
	}
}

// flushBacklogs gives each node a last chance when the backend closes.
func (b *Backend) flushBacklogs() {
	ctx, cancel := context.WithTimeout(context.Background(), flushTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, n := range b.nodes {
		wg.Go(func() {
			for batch := range slices.Chunk(n.backlog.next(nil, 2*maxBacklog), cleanupBatch) {
				if len(n.clean(ctx, batch)) == len(batch) {
					return
				}
			}
		})
	}
	wg.Wait()
}

// clean sends cleanups, and returns those that must be repeated.
func (n *node) clean(ctx context.Context, batch []cleanup) (failed []cleanup) {
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	errs := make([]error, len(batch))
	var wg sync.WaitGroup
	for i, c := range batch {
		send := func() {
			if c.owner == nil || c.owner.lastVote.Load() == c.lastVote {
				_, errs[i] = n.do(ctx, c.call)
			}
		}
		if c.owner != nil {
			send = c.owner.inOrder(n, send)
		}
		wg.Go(send)
	}
	wg.Wait()
	for i, c := range batch {
		if errs[i] == nil || errors.Is(errs[i], driver.ErrClosed) || server.ProblemOf(errs[i]) == server.ProblemForeign {
			c.discard()
		} else {
			failed = append(failed, c)
		}
	}
	return failed
}
