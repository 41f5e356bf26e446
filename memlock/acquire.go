package memlock

import (
	"context"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// Acquire implements [driver.Backend].
func (b *Backend) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	step, err := b.begin(ctx)
	if err != nil {
		return driver.Lease{}, err
	}
	defer b.end()
	return step.Acquire(req, lockrules.TicketLife(b.window))
}

// Resize implements [driver.Resizer].
func (b *Backend) Resize(ctx context.Context, req driver.Request, from int) (driver.Lease, error) {
	step, err := b.begin(ctx)
	if err != nil {
		return driver.Lease{}, err
	}
	defer b.end()
	return step.Resize(req, from, lockrules.TicketLife(b.window))
}

// AcquireAll implements [driver.MultiAcquirer].
func (b *Backend) AcquireAll(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error) {
	step, err := b.begin(ctx)
	if err != nil {
		return nil, err
	}
	defer b.end()
	return step.AcquireAll(reqs, lockrules.TicketLife(b.window))
}
