package advisory

import (
	"context"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

// A statement that waits for a table or row lock delays all requests behind it, including
// renewals. It therefore gives up soon, and its caller waits in the client instead.
const (
	lockTimeout = 100 * time.Millisecond
	// maxBlockedTime is below the default call timeout, so that the caller gets our error.
	maxBlockedTime = 4 * time.Second
)

func isBlocked(err error) bool { return pgsql.State(err) == stateLockTimeout }

// retryBlocked repeats a call while it fails on a table or row lock.
func retryBlocked[T any](ctx context.Context, call func() (T, error)) (T, error) {
	giveUp := time.Now().Add(maxBlockedTime)
	result, err := call()
	for failures := 1; isBlocked(err) && time.Now().Before(giveUp); failures++ {
		cause := pgsql.Message(err)
		if task.Sleep(ctx, min(pace.Retry(failures), time.Until(giveUp))) != nil {
			return result, fmt.Errorf("%w: %w", err, ctx.Err())
		}
		if result, err = call(); err != nil && ctx.Err() != nil {
			return result, fmt.Errorf("%w; the previous attempt failed: %s", err, cause)
		}
	}
	return result, err
}

// throttle admits one request to the tables at a time after a lock timeout, until one
// gets through. pipeline.mu guards it.
type throttle struct {
	pending int
	cause   error         // the latest response, if it was a lock timeout
	next    chan struct{} // closed at the next lock timeout; nil if nobody waits for it
}

func (t *throttle) refusal() error {
	if t.pending > 0 {
		return t.cause
	}
	return nil
}

func (t *throttle) finish(err error) {
	t.pending--
	if t.cause = nil; !isBlocked(err) {
		return
	}
	if t.cause = err; t.next != nil {
		close(t.next)
		t.next = nil
	}
}

// nextLockTimeout returns a channel that is closed when the server next reports one.
func (p *pipeline) nextLockTimeout() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.throttle.next == nil {
		p.throttle.next = make(chan struct{})
	}
	return p.throttle.next
}
