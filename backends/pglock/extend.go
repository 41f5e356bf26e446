package pglock

import (
	"cmp"
	"context"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// Extend implements [driver.Backend].
func (b *backend) Extend(ctx context.Context, batch []driver.Renewal) {
	if len(batch) == 0 {
		return
	}
	row := pgsql.One(b.sendRenewals(ctx, batch))
	statuses := pgsql.Split(row.Text(), ",")
	if row.Err != nil || len(statuses.Row) != len(batch) {
		storeerr.FailAll(batch, cmp.Or(row.Err, pgsql.ErrUnexpected))
		return
	}
	for i := range batch {
		r := &batch[i]
		r.Lease.Age, r.Err = 0, scanStatus(statuses, r.Lease)
	}
}

func (b *backend) sendRenewals(ctx context.Context, batch []driver.Renewal) ([]pgsql.Row, error) {
	if err := b.enter(ctx); err != nil {
		return nil, err
	}
	if b.conns.onlyShared() && b.conns.pool.usage().limit == 1 {
		// If the only connection is dead, the manager's next attempt needs its place.
		var cancel context.CancelFunc
		ctx, cancel = task.HalfOf(ctx)
		defer cancel()
	}
	// If the connection is silently dead, the repetition pings the others.
	if !b.renewalUnanswered.Swap(true) {
		ctx = context.WithValue(ctx, skipPingKey{}, true)
	}
	args := pgsql.Lists(batch, func(r driver.Renewal) []string { return append(leaseArgs(r.Lease), pgsql.Micros(r.Lease.TTL)) })
	rows, err := b.execVia(ctx, b.conns.getForRenewal, request{sql: b.st.extend, args: args})
	if err == nil {
		b.renewalUnanswered.Store(false)
	}
	return rows, err
}
