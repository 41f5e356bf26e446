package redislock

import (
	"context"

	"github.com/go-dlm/dlm/driver"
)

// Inspect implements [driver.Inspector].
func (b *Backend) Inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	reply, err := b.run(ctx, inspectScript, key)
	if err != nil {
		return driver.KeyInfo{}, err
	}
	return reply.KeyInfo(key)
}

// List implements [driver.Inspector]. The first page scans the whole database. Later
// pages of a long listing reuse that scan, so they can miss keys first locked after it.
func (b *Backend) List(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error) {
	if err := b.ready(ctx); err != nil {
		return nil, err
	}
	return b.lister.List(ctx, prefix, after, limit)
}
