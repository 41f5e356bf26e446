package memlock

import (
	"context"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// Extend implements [driver.Backend].
func (b *Backend) Extend(ctx context.Context, batch []driver.Renewal) {
	step, err := b.begin(ctx)
	if err != nil {
		storeerr.FailAll(batch, err)
		return
	}
	defer b.end()
	for i := range batch {
		batch[i].Lease.Age, batch[i].Err = 0, step.Extend(batch[i].Lease)
	}
}
