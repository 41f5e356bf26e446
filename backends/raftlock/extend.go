package raftlock

import (
	"context"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/driver"
)

// Extend implements [driver.Backend].
func (b *Backend) Extend(ctx context.Context, batch []driver.Renewal) {
	ops := make([]state.Op, len(batch))
	for i := range batch {
		ops[i] = leaseOp(state.Extend, batch[i].Lease)
	}
	for i, result := range b.applyAll(ctx, ops) {
		if batch[i].Err = result.Err; result.Err == nil {
			batch[i].Lease.Age = 0
		}
	}
}
