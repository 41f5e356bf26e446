package sqlitelock

import (
	"context"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// stallTimeout is how long a call whose context has ended waits for its running
// statement. Statements take far less unless the disk hangs.
const stallTimeout = 100 * time.Millisecond

// worker is a goroutine that runs calls on its session, one at a time. It lets a
// caller return while the disk hangs, and keeps the deep stack that SQLite needs.
type worker struct {
	jobs    lane
	urgent  lane     // renewals and releases, which go first
	session *session // nil before the first call and after a failure
}

// lane is a queue of a worker.
type lane chan func(*worker)

func (b *Backend) startWorker() *worker {
	w := &worker{jobs: make(lane), urgent: make(lane)}
	b.tasks.Go(func() {
		for {
			job := w.next(b.closed())
			if job == nil {
				return
			}
			job(w)
			if w.session != nil && w.session.broken {
				_ = w.disconnect() // the call has reported the failure
			}
		}
	})
	return w
}

// next waits for a job. It returns nil when closed is closed.
func (w *worker) next(closed <-chan struct{}) (job func(*worker)) {
	select {
	case job = <-w.urgent:
		return job
	default:
	}
	select {
	case job = <-w.urgent:
	case job = <-w.jobs:
	case <-closed:
	}
	return job
}

func (w *worker) disconnect() error {
	s := w.session
	if s == nil {
		return nil
	}
	w.session = nil
	return s.close()
}

type result[T any] struct {
	value T
	err   error
}

// call runs fn on a worker. With an error it returns the zero value. If the disk
// hangs, fn outlives the call and its outcome is unknown.
func call[T any](ctx context.Context, b *Backend, to lane, fn func(*session) (T, error)) (zero T, err error) {
	if b.tasks.Stopped() {
		return zero, driver.ErrClosed
	}
	if err := ctx.Err(); err != nil {
		return zero, notApplied(err)
	}
	done := make(chan result[T], 1)
	select {
	case to <- func(w *worker) { done <- runJob(ctx, b, w, fn) }:
	case <-ctx.Done():
		if b.lockedOut.Load() > 0 {
			return zero, notApplied(fmt.Errorf("%w: %s", ctx.Err(), lockedByOther))
		}
		return zero, notApplied(fmt.Errorf("waiting for other calls: %w", ctx.Err()))
	case <-b.closed():
		return zero, driver.ErrClosed
	}
	select {
	case r := <-done:
		return r.value, r.err
	case <-ctx.Done():
	}
	select {
	case r := <-done:
		return r.value, r.err
	case <-time.After(stallTimeout):
		return zero, fmt.Errorf("sqlitelock: file I/O is stalled: %w", ctx.Err())
	}
}

func runJob[T any](ctx context.Context, b *Backend, w *worker, fn func(*session) (T, error)) result[T] {
	if w.session == nil {
		var err error
		if w.session, err = b.connect(ctx); err != nil {
			return result[T]{err: notApplied(err)}
		}
	}
	value, err := fn(w.session)
	if err != nil {
		return result[T]{err: err}
	}
	return result[T]{value: value}
}
