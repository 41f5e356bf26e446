package raftlock

import (
	"context"
	"sync"
	"time"
)

// watched is a variable whose changes can be waited for.
type watched[T any] struct {
	parent context.Context

	mu      sync.Mutex
	value   T
	current context.Context
	expire  context.CancelFunc
}

func newWatched[T any](parent context.Context) *watched[T] {
	w := &watched[T]{parent: parent}
	w.current, w.expire = context.WithCancel(parent)
	return w
}

// load returns the value, and a context that ends at the next store or with the parent.
func (w *watched[T]) load() (T, context.Context) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.value, w.current
}

func (w *watched[T]) store(value T) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.expire()
	w.value = value
	w.current, w.expire = context.WithCancel(w.parent)
}

// await waits for a usable value. It gives up at the deadline, and when ctx or
// the parent ends.
func (w *watched[T]) await(ctx context.Context, deadline time.Time, usable func(T) bool) (value T, ok bool) {
	for w.parent.Err() == nil && ctx.Err() == nil {
		value, current := w.load()
		if usable(value) {
			return value, true
		}
		select {
		case <-current.Done():
		case <-ctx.Done():
		case <-time.After(time.Until(deadline)):
			return value, false
		}
	}
	return value, false
}

// sleep pauses for d, and reports whether ctx is still alive.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}
