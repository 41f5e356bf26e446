package sqlitelock

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// Acquire implements [driver.Backend].
func (b *Backend) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	return b.acquire(ctx, req, func(s *lockrules.Step) (driver.Lease, error) {
		return s.Acquire(req, lockrules.TicketLife(b.window))
	})
}

// Resize implements [driver.Resizer].
func (b *Backend) Resize(ctx context.Context, req driver.Request, from int) (driver.Lease, error) {
	return b.acquire(ctx, req, func(s *lockrules.Step) (driver.Lease, error) {
		return s.Resize(req, from, lockrules.TicketLife(b.window))
	})
}

func (b *Backend) acquire(ctx context.Context, req driver.Request, apply stepFunc[driver.Lease]) (driver.Lease, error) {
	if err := validate(req); err != nil {
		return driver.Lease{}, err
	}
	lease, err := write(ctx, b, []string{req.Key}, apply)
	if held, ok := errors.AsType[*driver.HeldError](err); ok && held.Ticket != 0 {
		b.listeners.addWaiter(req, 2*lockrules.TicketLife(b.window))
	} else if err == nil || errors.Is(err, driver.ErrDeadlock) {
		b.listeners.removeWaiter(req.Key, req.Owner)
	}
	return lease, err
}

// AcquireAll implements [driver.MultiAcquirer], in one transaction.
func (b *Backend) AcquireAll(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error) {
	reqs = slices.Clone(reqs) // an abandoned call may outlive this one
	keys := make([]string, len(reqs))
	for i, req := range reqs {
		if err := validate(req); err != nil {
			return nil, err
		}
		keys[i] = req.Key
	}
	return write(ctx, b, keys, func(s *lockrules.Step) ([]driver.Lease, error) {
		return s.AcquireAll(reqs, lockrules.TicketLife(b.window))
	})
}

func validate(req driver.Request) error {
	if req.Key == "" || req.Owner == "" || req.TTL <= 0 || req.Limit < 1 {
		return fmt.Errorf("%w: a request needs a key, an owner, a positive TTL and a positive limit", driver.ErrInvalid)
	}
	return nil
}
