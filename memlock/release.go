package memlock

import (
	"context"

	"github.com/go-dlm/dlm/driver"
)

// Release implements [driver.Backend].
func (b *Backend) Release(ctx context.Context, lease driver.Lease) error {
	step, err := b.begin(ctx)
	if err != nil {
		return err
	}
	defer b.end()
	return step.Release(lease)
}

// Downgrade implements [driver.Downgrader].
func (b *Backend) Downgrade(ctx context.Context, lease driver.Lease) error {
	step, err := b.begin(ctx)
	if err != nil {
		return err
	}
	defer b.end()
	return step.Downgrade(lease)
}

// ForceRelease implements [driver.Forcer].
func (b *Backend) ForceRelease(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error) {
	step, err := b.begin(ctx)
	if err != nil {
		return nil, err
	}
	defer b.end()
	return step.ForceRelease(key, token), nil
}
