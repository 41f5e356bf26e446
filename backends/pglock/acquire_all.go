package pglock

import (
	"context"
	"slices"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
)

// AcquireAll implements [driver.MultiAcquirer].
func (b *backend) AcquireAll(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error) {
	if err := b.enterAcquire(ctx); err != nil {
		return nil, err
	}
	keys, calls := make([]string, len(reqs)), make([]acquireCall, len(reqs))
	for i, req := range reqs {
		keys[i], calls[i] = req.Key, acquireCall{Request: req, ctx: ctx}
	}
	slices.Sort(keys) // avoids a deadlock between turns
	for _, key := range keys {
		leave, err := b.turns.Take(ctx, key)
		if err != nil {
			return nil, err
		}
		defer leave()
	}
	rows, err := b.clock.checkSkipped(b.exec(ctx, request{b.st.acquireAll, pgsql.Lists(calls, b.acquireArgs), calls}))
	if err != nil {
		return nil, err
	}
	return scanLeases(rows, calls)
}

func scanLeases(rows []pgsql.Row, calls []acquireCall) ([]driver.Lease, error) {
	leases := make([]driver.Lease, len(calls))
	for _, cells := range rows {
		row := &pgsql.Scanner{Row: cells}
		i := row.Index(len(calls))
		token, err := calls[i].scanOutcome(row, &driver.HeldError{Key: calls[i].Key})
		if err != nil {
			return nil, err
		}
		leases[i] = calls[i].lease(token)
	}
	if slices.Contains(leases, driver.Lease{}) {
		return nil, pgsql.ErrUnexpected
	}
	return leases, nil
}
