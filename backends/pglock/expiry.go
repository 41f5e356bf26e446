package pglock

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// A release waits up to adriftPatience for the unanswered acquire requests of its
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

// withExpiry makes a SELECT return no rows, without calling its function, after the
// time in an additional last parameter with the given number.
func withExpiry(parameter int, st *statement) *statement {
	return &statement{name: st.name, sql: fmt.Sprintf("%s WHERE %s < $%d::bigint", st.sql, serverTimeSQL, parameter), expires: true}
}

// refresh takes a sample unless there is a recent one.
func (c *serverClock) refresh(ctx context.Context, ask asker) error {
	if s := c.sample.Load(); s != nil && !s.suspect.Load() && time.Since(s.received) < clockSampleLife {
		return nil
	}
	rows, err := ask(ctx, "SELECT "+serverTimeSQL)
	if err != nil {
		return notApplied(err)
	}
	if len(rows) != 1 {
		return notApplied(errStrange)
	}
	c.sample.Store(&clockSample{micros: (&scanner{row: rows[0]}).int(), received: time.Now()})
	return nil
}

// expiry returns the expiry time of a request sent now. It needs a sample.
func (c *serverClock) expiry() int64 {
	s := c.sample.Load()
	return s.micros + micros(time.Since(s.received)+adriftPatience)
}

// skipped returns the error for an expired request. A clock jump has the same
// effect, so the next request takes a new sample.
func (c *serverClock) skipped() error {
	c.sample.Load().suspect.Store(true)
	return fmt.Errorf("%w: pglock: the request took more than %v to reach the server, or the server's clock jumped",
		driver.ErrNotApplied, adriftPatience)
}
