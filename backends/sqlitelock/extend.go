package sqlitelock

import (
	"context"
	"slices"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// Extend implements [driver.Backend]. The whole batch is one transaction.
func (b *Backend) Extend(ctx context.Context, batch []driver.Renewal) {
	if len(batch) == 0 {
		return
	}
	results := slices.Clone(batch) // an abandoned call may outlive this one
	_, err := writeFirst(ctx, b, nil, func(s *lockrules.Step) (none, error) {
		for i := range results {
			results[i].Lease.Age, results[i].Err = 0, s.Extend(results[i].Lease)
		}
		return none{}, nil
	})
	if err != nil {
		storeerr.FailAll(batch, err)
		return
	}
	copy(batch, results)
}
