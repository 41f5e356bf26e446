package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/driver"
)

// envHeld lists the owner values of the enclosing dlm run processes.
const envHeld = "DLM_HELD"

// waitState is what a waiter knows about its key.
type waitState struct {
	holders  []string
	position int    // 0 if unknown
	reason   string // why a key without a holder is refused
	// failures counts the failed requests since the last response. cause is the last
	// of their errors, preferably not a timeout.
	failures int
	cause    error
}

// describe formats the state for the status line.
func (s waitState) describe(elapsed time.Duration) string {
	text := elapsed.Truncate(time.Second).String()
	if s.position > 0 {
		text += fmt.Sprintf(", position %d", s.position)
	}
	if len(s.holders) > 0 {
		holder := s.holders[0]
		if i := strings.LastIndexByte(holder, '/'); i > 0 {
			holder = holder[:i] // without the random part
		}
		text += ", held by " + display.Quote(holder)
	}
	if len(s.holders) > 1 {
		text += fmt.Sprintf(" and %d more", len(s.holders)-1)
	}
	if s.reason != "" {
		text += "; " + s.reason
	}
	if s.cause != nil {
		text += "; retrying: " + display.PlainError(s.cause)
	}
	return text
}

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
	if t.waited && !t.wasRefused && errors.As(err, new(*driver.RefusedError)) {
		t.wasRefused = true
		t.refused(err)
	}
	if isBusy(err) {
		select {
		case t.busy <- err:
		default:
		}
	}
	informative := ctx.Err() == nil && !isTimeout(err)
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
	if err != nil && ctx.Err() == nil && !isTimeout(err) {
		t.failed = time.Now()
	}
}

// failing reports whether the store has just responded with an error.
func (t *acquireTrace) failing() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Since(t.failed) < storeTimeout
}

func (t *acquireTrace) snapshot() (owner string, state waitState, lastErr error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.owner, t.state, t.lastErr
}

// monitor reports the state of the key until ctx ends: every second on a
// terminal, otherwise every minute.
func (r *request) monitor(ctx context.Context, states chan<- waitState) {
	_, state, _ := r.trace.snapshot()
	if len(r.enclosing) > 0 || r.opts.items != nil {
		state = r.inspect(ctx) // a conflict names only one of the holders, of one key
	}
	interval := time.Minute
	if r.Columns() > 0 {
		interval = time.Second
	}
	for {
		select {
		case states <- state:
		case <-ctx.Done():
		}
		if r.opts.quiet {
			return
		}
		select {
		case <-time.After(interval):
			state = r.inspect(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// inspect reads the state of the key, and falls back to the last conflict.
func (r *request) inspect(ctx context.Context) waitState {
	if r.opts.items != nil {
		return r.inspectPool(ctx)
	}
	// Cancelling a request can cost the connection that the lock is about to use.
	info, err := r.manager.GetLock(context.WithoutCancel(ctx), r.key)
	owner, state, _ := r.trace.snapshot()
	if err != nil {
		return state
	}
	state = waitState{reason: state.reason, position: 1 + slices.IndexFunc(info.Waiters, func(w dlm.WaiterInfo) bool { return w.Owner == owner })}
	for _, h := range info.Holders {
		state.holders = append(state.holders, h.Owner)
	}
	return state
}

// waitsForItself reports whether enclosing dlm run processes hold every slot or item.
// Owner values are unique, so the same key in another store does not match.
func (r *request) waitsForItself(state waitState) bool {
	n := 0
	for _, holder := range state.holders {
		if slices.Contains(r.enclosing, holder) {
			n++
		}
	}
	return n >= max(r.opts.acq.Limit, len(r.opts.items))
}
