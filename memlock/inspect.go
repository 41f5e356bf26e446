package memlock

import (
	"context"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// Inspect implements [driver.Inspector].
func (b *Backend) Inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	step, err := b.begin(ctx)
	if err != nil {
		return driver.KeyInfo{}, err
	}
	defer b.end()
	return lockrules.Describe(key, step.Table.Records(key), step.Now), nil
}

// List implements [driver.Inspector].
func (b *Backend) List(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error) {
	step, err := b.begin(ctx)
	if err != nil {
		return nil, err
	}
	defer b.end()
	if limit <= 0 {
		limit = lockrules.DefaultListLimit
	}
	return b.store.table.List(prefix, after, limit, step.Now), nil
}
