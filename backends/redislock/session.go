package redislock

import (
	"context"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// ready starts every call. It tests the server and the user's permissions until that
// has succeeded once.
func (b *Backend) ready(ctx context.Context) error {
	if err := server.Admit(ctx, b.tasks); err != nil || b.verified.Load() {
		return err
	}
	select {
	case b.verifying <- struct{}{}:
		defer func() { <-b.verifying }()
	case <-ctx.Done():
		return storeerr.NotApplied(b.conn.NoResponse(ctx))
	}
	if b.verified.Load() {
		return nil
	}
	_, err := b.conn.Verify(ctx)
	b.verified.Store(err == nil)
	return storeerr.NotApplied(err)
}

// run runs a script on one lock.
func (b *Backend) run(ctx context.Context, script *server.Script, key string, args ...any) (*server.Reply, error) {
	if err := b.ready(ctx); err != nil {
		return nil, err
	}
	return b.conn.Do(ctx, server.Call{Script: script, Keys: b.keys(key), Args: args})
}
