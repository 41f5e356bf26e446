package pglock

import (
	"context"
	"fmt"
	"regexp"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/serverclock"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// The backend tracks the server's clock for two purposes.
//
// Each statement carries a bound on that clock, so that no lease ends early if it gains time;
// see sql/table/tables.sql.
//
// A release waits up to abandonTimeout for the unanswered acquire requests of its
// owner. A request that arrived even later would take the key for nobody. Each one
// therefore carries an expiry time in the server's clock, after which the server
// skips it. Mutual exclusion does not depend on this.

// clockSampleLife bounds the drift between the server's clock and the expiry time of a request.
const clockSampleLife = 10 * time.Minute

const serverTimeSQL = "(date_part('epoch', statement_timestamp()) * 1000000)::bigint"

// boundTimeMacro matches BOUND_TIME(ttl) in the SQL files. It is not a function, because
// existing roles might lack the privilege to call a new one.
var boundTimeMacro = regexp.MustCompile(`BOUND_TIME\(([a-z.]+)\)`)

// boundTimeSQL replaces the macro. It is the time by the client's bound for a lease with this
// TTL, or NULL without a bound. [serverclock.Bound.String] describes the array c, whose ages
// end at lastAgeSQL. width_bucket counts those that are less than the TTL.
const (
	boundTimeSQL = "least(c[1], CASE WHEN $1 > c[3] THEN " +
		"coalesce(c[" + lastAgeSQL + " + width_bucket($1 - 1, c[3:" + lastAgeSQL + "])], c[2]) END)"
	lastAgeSQL = "(cardinality(c) / 2 + 2)"
)

// serverClock tracks the server's clock through the last column of responses.
type serverClock struct {
	serverclock.Clock
	// sampled is when the server's time was last read, or nil if it must be read again.
	sampled atomic.Pointer[time.Time]
}

// settingBound extends a numeric argument, so that its evaluation passes the given parameter to
// the function as its bound. A WHERE clause would set it only after the function has run.
func settingBound(parameter int) string {
	return fmt.Sprintf(" + 0 * length(set_config('dlm_clock.bound', $%d, true))", parameter)
}

// unlessExpired extends a WHERE clause, so that the SELECT returns no rows, without
// calling its function, after the time in the given parameter.
func unlessExpired(parameter int) string {
	return fmt.Sprintf(" AND %s < $%d", serverTimeSQL, parameter)
}

// refresh reads the server's time, unless a recent response had it.
func (c *serverClock) refresh(ctx context.Context, query pgsql.Querier) error {
	if sampled := c.sampled.Load(); sampled != nil && time.Since(*sampled) < clockSampleLife {
		return nil
	}
	bound := c.Bound()
	micros, err := query.OnPrimary().Int(ctx, "SELECT "+serverTimeSQL)
	if err != nil {
		return storeerr.NotApplied(err)
	}
	c.observe(bound, micros)
	return nil
}

// takeTime removes the server's time from the rows of a statement that had this bound.
func (c *serverClock) takeTime(bound serverclock.Bound, rows []pgsql.Row) {
	for i, row := range rows {
		last := max(len(row)-1, 0)
		rows[i] = row[:last]
		if i > 0 {
			continue // all rows have the same time
		}
		cell := pgsql.Scanner{Row: row[last:]}
		micros := cell.Int()
		if cell.Err == nil {
			c.observe(bound, micros)
		}
	}
}

func (c *serverClock) observe(bound serverclock.Bound, micros int64) {
	c.Observe(bound, time.UnixMicro(micros))
	c.sampled.Store(new(time.Now()))
}

// checkSkipped fails if a request expired. A clock jump has the same
// effect, so the next request reads the server's time first.
func (c *serverClock) checkSkipped(rows []pgsql.Row, err error) ([]pgsql.Row, error) {
	if err != nil || len(rows) > 0 {
		return rows, err
	}
	c.sampled.Store(nil)
	return nil, fmt.Errorf("%w: pglock: the request took more than %v to reach the server, or the server's clock jumped",
		driver.ErrNotApplied, abandonTimeout)
}
