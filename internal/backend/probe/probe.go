// Package probe tests a store on new sockets, to learn whether a silent connection is dead.
//
// The connection may instead lead to a store that is slow. Replacing it would then discard
// the responses that are on their way, and a new connection costs several more round trips,
// which a lease may not have time for. So a backend gives a connection up only if the store
// responds sooner on a new socket.
package probe

import (
	"context"
	"time"

	"github.com/go-dlm/dlm/internal/backend/sharedread"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// Timeout limits one test. A store that is slower fails it, and so keeps its connections.
const Timeout = 5 * time.Second

// Prober runs one test of a store at a time. It is safe for concurrent use.
type Prober struct {
	tests *sharedread.Group[time.Duration]
}

// New returns a Prober that calls test in tasks. test returns nil once the store has
// responded on a new socket.
func New(tasks *task.Group, test func(context.Context) error) *Prober {
	return &Prober{sharedread.New(tasks, func(ctx context.Context, _ string) (time.Duration, error) {
		ctx, cancel := context.WithTimeout(ctx, Timeout)
		defer cancel()
		start := time.Now()
		err := test(ctx)
		return time.Since(start), err
	})}
}

// Responds reports whether the store responds on a new socket. A connection that is still
// silent afterwards is dead.
//
// After a stall all responses arrive at once, in any order. So Responds waits for as long
// again as the test took, up to pause. After a failure it waits for the whole pause, so
// that it can be called in a loop.
func (p *Prober) Responds(ctx context.Context, pause time.Duration) bool {
	took, err := p.tests.Read(ctx, "")
	if err == nil {
		pause = min(took, pause)
	}
	return task.Sleep(ctx, pause) == nil && err == nil
}

// Any tests all servers at once. It returns nil as soon as one test does, and otherwise
// one of their errors or that of ctx.
func Any[Server any](ctx context.Context, servers []Server, test func(context.Context, Server) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan error, len(servers))
	for _, server := range servers {
		go func() { results <- test(ctx, server) }()
	}
	var err error
	for range servers {
		select {
		case err = <-results:
		case <-ctx.Done():
			return ctx.Err()
		}
		if err == nil {
			break
		}
	}
	return err
}
