package raftlock

import (
	"context"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/forcedby"
)

// Release implements [driver.Backend].
func (b *Backend) Release(ctx context.Context, lease driver.Lease) error {
	return b.apply(ctx, leaseOp(state.Release, lease)).Err
}

// Downgrade implements [driver.Downgrader].
func (b *Backend) Downgrade(ctx context.Context, lease driver.Lease) error {
	return b.apply(ctx, leaseOp(state.Downgrade, lease)).Err
}

// ForceRelease implements [driver.Forcer]. It is not retried after a failover.
func (b *Backend) ForceRelease(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error) {
	by := forcedby.FromContext(ctx) // only the history reads the owner of this step
	result := b.apply(ctx, leaseOp(state.ForceRelease, driver.Lease{Key: key, Token: token, Owner: by[:min(len(by), state.MaxOwnerLen)]}))
	return result.Removed, result.Err
}
