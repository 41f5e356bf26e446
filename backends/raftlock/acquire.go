package raftlock

import (
	"context"
	"fmt"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

func (b *Backend) acquire(ctx context.Context, op state.Op) ([]driver.Lease, error) {
	return grantedLeases(b.apply(ctx, b.withTicketLife(op)), max(len(op.Requests), 1))
}

func (b *Backend) withTicketLife(op state.Op) state.Op {
	op.TicketLife = lockrules.TicketLife(b.window)
	return op
}

func grantedLeases(result state.Result, want int) ([]driver.Lease, error) {
	if result.Err == nil && len(result.Leases) != want {
		return nil, fmt.Errorf("raftlock: the leader sent %d leases for %d keys", len(result.Leases), want)
	}
	return result.Leases, result.Err
}

func onlyLease(leases []driver.Lease, err error) (driver.Lease, error) {
	if err != nil {
		return driver.Lease{}, err
	}
	return leases[0], nil
}

// Acquire implements [driver.Backend].
func (b *Backend) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	return onlyLease(b.acquire(ctx, state.Op{Kind: state.Acquire, Request: req}))
}

// Resize implements [driver.Resizer].
func (b *Backend) Resize(ctx context.Context, req driver.Request, from int) (driver.Lease, error) {
	return onlyLease(b.acquire(ctx, state.Op{Kind: state.Resize, Request: req, From: from}))
}

// AcquireAll implements [driver.MultiAcquirer].
func (b *Backend) AcquireAll(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error) {
	return b.acquire(ctx, state.Op{Kind: state.AcquireAll, Requests: reqs})
}
