package sqlitelock

import (
	"context"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// Release implements [driver.Backend].
func (b *Backend) Release(ctx context.Context, lease driver.Lease) error {
	_, err := writeFirst(ctx, b, []string{lease.Key}, func(s *lockrules.Step) (none, error) {
		return none{}, s.Release(lease)
	})
	if err == nil {
		b.listeners.removeWaiter(lease.Key, lease.Owner)
	}
	return err
}

// Downgrade implements [driver.Downgrader].
func (b *Backend) Downgrade(ctx context.Context, lease driver.Lease) error {
	_, err := write(ctx, b, []string{lease.Key}, func(s *lockrules.Step) (none, error) {
		return none{}, s.Downgrade(lease)
	})
	return err
}

// ForceRelease implements [driver.Forcer].
func (b *Backend) ForceRelease(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error) {
	return write(ctx, b, []string{key}, func(s *lockrules.Step) ([]driver.HolderInfo, error) {
		return s.ForceRelease(key, token), nil
	})
}
