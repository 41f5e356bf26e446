package redislock

import (
	"context"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
)

// Listen implements [driver.Notifier].
func (b *Backend) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	return server.UntilClosed(ctx, b.tasks, func(ctx context.Context) error { return b.conn.Listen(ctx, manager, handle) })
}
