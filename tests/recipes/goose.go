package recipes

import (
	"context"
	"time"

	"github.com/pressly/goose/v3"

	"github.com/go-dlm/dlm"
)

// Migrate applies the pending migrations. When several replicas start at once, one
// applies them, and the others wait and then find nothing to do.
//
// If the lock is lost, the running migration's context is canceled, which rolls its
// transaction back, and the error matches [dlm.ErrLost]. goose's own Locker option
// cannot do that, so the lock is taken around Up.
func Migrate(ctx context.Context, m dlm.LockManager, provider *goose.Provider) error {
	return dlm.WithDistributedLock(ctx, m, "migrations", 30*time.Second, func(ctx context.Context) error {
		_, err := provider.Up(ctx)
		return err
	})
}
