package raftlock

import (
	"context"
	"slices"

	"github.com/go-dlm/dlm/backends/raftlock/internal/link"
	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/driver"
)

const renewalsPerCall = 1024

// Extend implements [driver.Backend].
func (b *Backend) Extend(ctx context.Context, batch []driver.Renewal) {
	for chunk := range slices.Chunk(batch, renewalsPerCall) {
		ops := make([]state.Op, 0, len(chunk))
		valid := make([]*driver.Renewal, 0, len(chunk))
		for i := range chunk {
			op := leaseOp(state.Extend, chunk[i].Lease)
			if chunk[i].Err = op.Validate(); chunk[i].Err == nil {
				ops, valid = append(ops, op), append(valid, &chunk[i])
			}
		}
		resp, err := b.forward(ctx, link.Request{Ops: ops})
		for i, r := range valid {
			if r.Err = err; err == nil {
				r.Lease.Age, r.Err = 0, resp.Results[i].Err
			}
		}
	}
}
