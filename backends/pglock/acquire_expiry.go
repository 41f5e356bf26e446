package pglock

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// A release waits up to abandonTimeout for the unanswered acquire requests of its
// owner. A request that arrived even later would take the key for nobody. Each one
// therefore carries an expiry time in the server's clock, after which the server
// skips it. Mutual exclusion does not depend on this.

// clockSampleLife bounds the drift between the server's clock and its estimate.
const clockSampleLife = 10 * time.Minute

const serverTimeSQL = "(date_part('epoch', statement_timestamp()) * 1000000)::bigint"

// serverClock estimates the server's time from a sample and the local monotonic clock.
type serverClock struct{ sample atomic.Pointer[clockSample] }

type clockSample struct {
	micros   int64
	received time.Time
	suspect  atomic.Bool
}

// unlessExpired extends a WHERE clause, so that the SELECT returns no rows, without
// calling its function, after the time in the given parameter.
func unlessExpired(parameter int) string {
	return fmt.Sprintf(" AND %s < $%d", serverTimeSQL, parameter)
}

// refresh takes a sample unless there is a recent one.
func (c *serverClock) refresh(ctx context.Context, query pgsql.Querier) error {
	if s := c.sample.Load(); s != nil && !s.suspect.Load() && time.Since(s.received) < clockSampleLife {
		return nil
	}
	micros, err := query.OnPrimary().Int(ctx, "SELECT "+serverTimeSQL)
	if err != nil {
		return storeerr.NotApplied(err)
	}
	c.sample.Store(&clockSample{micros: micros, received: time.Now()})
	return nil
}

// expiry returns the expiry time of a request sent now. It needs a sample.
func (c *serverClock) expiry(life time.Duration) string {
	s := c.sample.Load()
	return pgsql.Int(s.micros + (time.Since(s.received) + life).Microseconds())
}

// checkSkipped fails if a request expired. A clock jump has the same
// effect, so the next request takes a new sample.
func (c *serverClock) checkSkipped(rows []pgsql.Row, err error) ([]pgsql.Row, error) {
	if err != nil || len(rows) > 0 {
		return rows, err
	}
	c.sample.Load().suspect.Store(true)
	return nil, fmt.Errorf("%w: pglock: the request took more than %v to reach the server, or the server's clock jumped",
		driver.ErrNotApplied, abandonTimeout)
}
