// Package sharedread lets concurrent readers of a key share one request.
//
// Unlike with singleflight, a caller never joins a read that has already
// started, because that read may miss the caller's own last write. It joins
// the next one.
package sharedread

import (
	"context"
	"sync"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// Group runs at most one read of each key at a time.
type Group[V any] struct {
	tasks *task.Group
	read  func(ctx context.Context, key string) (V, error)

	mu sync.Mutex
	// next has an entry for each key that is being read. It is nil unless
	// callers wait for a further read.
	next map[string]*result[V]
}

type result[V any] struct {
	done  chan struct{}
	value V
	err   error
}

// New returns a group that calls read in tasks. read must limit its own duration.
func New[V any](tasks *task.Group, read func(ctx context.Context, key string) (V, error)) *Group[V] {
	return &Group[V]{tasks: tasks, read: read, next: make(map[string]*result[V])}
}

// Read returns the result of a read that starts after the call. Callers share
// the value and must not change it.
func (g *Group[V]) Read(ctx context.Context, key string) (value V, err error) {
	r := g.join(key)
	if r == nil {
		return value, driver.ErrClosed
	}
	select {
	case <-r.done:
		return r.value, r.err
	case <-ctx.Done():
		return value, ctx.Err()
	}
}

func (g *Group[V]) join(key string) *result[V] {
	g.mu.Lock()
	defer g.mu.Unlock()
	r, running := g.next[key]
	if !running && !g.tasks.Go(func() { g.run(key) }) {
		return nil
	}
	if r == nil {
		r = &result[V]{done: make(chan struct{})}
		g.next[key] = r
	}
	return r
}

func (g *Group[V]) run(key string) {
	for r := g.take(key); r != nil; r = g.take(key) {
		r.value, r.err = g.read(g.tasks.Context(), key)
		close(r.done)
	}
}

func (g *Group[V]) take(key string) *result[V] {
	g.mu.Lock()
	defer g.mu.Unlock()
	r := g.next[key]
	if r == nil {
		delete(g.next, key)
	} else {
		g.next[key] = nil
	}
	return r
}
