package runner

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/sharing"
)

// acquireTrace records the responses to an acquisition, which the manager
// reports only when the acquisition ends.
type acquireTrace struct {
	driver.Backend
	// refused is called the first time that the store refuses a request that has waited.
	refused func(error)
	// busy receives the refusal of a busy store, unless it is full.
	busy chan error
	// renewals counts the calls of Extend that have not returned.
	renewals atomic.Int32

	mu      sync.Mutex
	owner   string
	state   waitState
	lastErr error
	// failed is when the store last responded with an error.
	failed time.Time

	waited, wasRefused bool
}

func (t *acquireTrace) Unwrap() driver.Backend { return t.Backend }

func (t *acquireTrace) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	if sharing.IsStandby(req.Owner) { // it only lists a standby, and is not what the user waits for
		return t.Backend.Acquire(ctx, req)
	}
	t.mu.Lock()
	t.owner = req.Owner
	t.mu.Unlock()
	lease, err := t.Backend.Acquire(ctx, req)
	t.mu.Lock()
	defer t.mu.Unlock()
	if held, ok := errors.AsType[*driver.HeldError](err); ok {
		t.state = waitState{holders: strings.Fields(held.Holder), position: held.Position, reason: held.Reason}
		t.waited = true
		return lease, err
	}
	if limit, ok := errors.AsType[*driver.LimitError](err); ok {
		t.state = waitState{otherLimit: limit.Have}
		return lease, err
	}
	if t.waited && !t.wasRefused && errors.As(err, new(*driver.RefusedError)) {
		t.wasRefused = true
		t.refused(err)
	}
	if failure.IsBusy(err) {
		select {
		case t.busy <- err:
		default:
		}
	}
	informative := ctx.Err() == nil && !failure.IsTimeout(err)
	if informative {
		t.lastErr = err
	}
	t.noteFailure(ctx, err)
	if err != nil {
		t.state.failures++
		if informative || t.state.cause == nil {
			t.state.cause = err
		}
	}
	return lease, err
}

func (t *acquireTrace) Extend(ctx context.Context, batch []driver.Renewal) {
	t.renewals.Add(1)
	defer t.renewals.Add(-1)
	t.Backend.Extend(ctx, batch)
}

func (t *acquireTrace) Release(ctx context.Context, lease driver.Lease) error {
	err := t.Backend.Release(ctx, lease)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.noteFailure(ctx, err)
	return err
}

// noteFailure records the time of an error, unless it is a timeout. The mutex is held.
func (t *acquireTrace) noteFailure(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil && !failure.IsTimeout(err) {
		t.failed = time.Now()
	}
}

// noteHolder records that a read has found the key held, which outdates earlier failures.
func (t *acquireTrace) noteHolder(owner string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.state = waitState{holders: []string{owner}}
}

// failing reports whether the store has just responded with an error.
func (t *acquireTrace) failing() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Since(t.failed) < connect.StoreTimeout
}

func (t *acquireTrace) snapshot() (owner string, state waitState, lastErr error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.owner, t.state, t.lastErr
}
