package redislock

import (
	"context"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// ready starts every call. It tests the server and the user's permissions until that
// has succeeded once.
func (b *Backend) ready(ctx context.Context) error {
	if err := server.Admit(ctx, b.tasks); err != nil {
		return err
	}
	return storeerr.NotApplied(b.setup.Wait(ctx, b.conn.NoResponse))
}

func (b *Backend) verify(ctx context.Context) error {
	_, err := b.conn.Verify(ctx)
	return err
}

// run runs a script on one lock.
func (b *Backend) run(ctx context.Context, script *server.Script, key string, args ...any) (*server.Reply, error) {
	if err := b.ready(ctx); err != nil {
		return nil, err
	}
	return b.conn.Do(ctx, server.Call{Script: script, Keys: b.keys(key), Args: args})
}
