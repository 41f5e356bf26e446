// Package task runs and paces a backend's background goroutines.
package task

import (
	"context"
	"sync"
	"time"
)

// Group is a set of goroutines that ends when a backend closes.
type Group struct {
	ctx     context.Context
	cancel  context.CancelFunc
	mu      sync.Mutex // orders Go and Stop
	running sync.WaitGroup
}

// NewGroup returns an empty group.
func NewGroup() *Group {
	ctx, cancel := context.WithCancel(context.Background())
	return &Group{ctx: ctx, cancel: cancel}
}

// Context ends when the group is stopped.
func (g *Group) Context() context.Context { return g.ctx }

// Stopped reports whether Stop has been called.
func (g *Group) Stopped() bool { return g.ctx.Err() != nil }

// Go runs f in a new goroutine. It returns false if the group is stopped.
func (g *Group) Go(f func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.Stopped() {
		return false
	}
	g.running.Go(f)
	return true
}

// Stop ends the group's context. It returns true the first time.
func (g *Group) Stop() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	defer g.cancel()
	return !g.Stopped()
}

// Wait waits for the goroutines of a stopped group.
func (g *Group) Wait() { g.running.Wait() }

// Sleep waits for d or the end of ctx, and returns the context's error.
func Sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		// In a synctest bubble of Go 1.26, expired timers that fire together can crash the race detector.
		return ctx.Err()
	}
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err()
}

// CleanupContext returns a context that ends with parent, but not before minimum.
func CleanupContext(parent context.Context, minimum time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(parent))
	go func() {
		defer cancel()
		_ = Sleep(ctx, minimum) // the select sees the end of ctx
		select {
		case <-parent.Done():
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

// HalfOf returns a context with half of the time that parent has left, if that has a deadline.
func HalfOf(parent context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := parent.Deadline(); ok {
		return context.WithTimeout(parent, time.Until(deadline)/2)
	}
	return context.WithCancel(parent)
}

// Signal wakes the receiver of a channel with capacity 1. It never blocks.
func Signal(wake chan<- struct{}) {
	select {
	case wake <- struct{}{}:
	default:
	}
}
