package dlm

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/go-dlm/dlm/internal/pace"
)

// ctxErr returns nil, or an error that matches both the context's error and its cause.
func ctxErr(ctx context.Context) error {
	err, cause := ctx.Err(), context.Cause(ctx)
	if err == nil || cause == nil || errors.Is(err, cause) {
		return err
	}
	return fmt.Errorf("%w: %w", err, cause)
}

// withoutLockCause replaces err by the context's plain error if it reports the end of a
// lock. A call on a held lock uses it when its context has ended with another lock, so
// that the caller does not conclude that this lock has ended.
func withoutLockCause(ctx context.Context, err error) error {
	if errors.Is(err, ErrLost) || errors.Is(err, ErrReleased) {
		return ctx.Err()
	}
	return err
}

// releaseContext returns a context for a call that ends the lock which ctx belongs to.
// It keeps the values and the deadline of ctx, ignores its cancellation, and lasts at
// most releaseTimeout.
func releaseContext(ctx context.Context) (context.Context, context.CancelFunc) {
	out, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	if deadline, ok := ctx.Deadline(); ok {
		var inner context.CancelFunc
		out, inner = context.WithDeadline(out, deadline)
		return out, func() { inner(); cancel() }
	}
	return out, cancel
}

// sleep returns after d, or when either context ends.
func sleep(ctx, other context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-other.Done():
	case <-timer.C:
	}
}

// jitter shortens a sleep by a random amount below one half.
func jitter(d time.Duration) time.Duration { return pace.Jitter(d, rand.N) }
