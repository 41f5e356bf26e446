package pglock

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/batch"
)

const (
	maxBatchCalls      = 64
	maxBatchesInFlight = 3
	// batchConnectWait keeps one slow connection attempt from delaying a whole batch. The
	// batch then also waits for a second connection.
	batchConnectWait = 50 * time.Millisecond
)

// initBatches sets up batching for uncontended exclusive locks. A zero result means that
// the batch skipped the call, which its caller then sends alone.
func (b *backend) initBatches() {
	b.acquires = batch.New(batch.Config[acquireCall, int64]{
		Package: pkg, MaxCalls: maxBatchCalls, MaxInFlight: maxBatchesInFlight,
		One: b.acquireOne,
		Many: func(ctx context.Context, calls []acquireCall) ([]int64, error) {
			req := request{b.st.acquireMany, pgsql.Lists(calls, b.acquireArgs), calls}
			return execBatch(ctx, b, b.conns.get, req, len(calls), (*pgsql.Scanner).Int)
		},
	})
	b.releases = batch.New(batch.Config[driver.Lease, bool]{
		Package: pkg, MaxCalls: maxBatchCalls, MaxInFlight: maxBatchesInFlight,
		One: func(ctx context.Context, lease driver.Lease) (bool, error) {
			return true, b.changeGrant(ctx, b.st.release, lease)
		},
		Many: func(ctx context.Context, leases []driver.Lease) ([]bool, error) {
			req := request{sql: b.st.releaseMany, args: pgsql.Lists(leases, leaseArgs)}
			return execBatch(ctx, b, b.conns.getForRelease, req, len(leases), func(*pgsql.Scanner) bool { return true })
		},
	})
}

// execBatch runs a statement for n calls. Each row starts with the place of a call.
func execBatch[T any](ctx context.Context, b *backend, get getConn, req request, n int, scan func(*pgsql.Scanner) T) ([]T, error) {
	c, _, err := firstConn(ctx, get, batchConnectWait, get)
	if err != nil {
		return nil, batch.ErrSendAlone
	}
	rows, err := b.execOn(ctx, c, req)
	if errors.Is(err, driver.ErrNotApplied) {
		return nil, batch.ErrSendAlone
	}
	results := make([]T, n)
	for _, cells := range rows {
		row := &pgsql.Scanner{Row: cells}
		i := row.Index(n)
		results[i] = scan(row)
		err = cmp.Or(err, row.Err)
	}
	return results, err
}
