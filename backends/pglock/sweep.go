package pglock

import (
	"context"
	"time"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// Requests for new keys delete a few obsolete rows each. A backend also sweeps in the
// background, so that the rows of a burst go when no new keys follow it.
const (
	sweepInterval = 10 * time.Second
	// sweepHorizon ends the sweeps of an idle backend if no row becomes obsolete before it.
	sweepHorizon = 2 * time.Minute
	// A backlog is deleted in short transactions, with pauses.
	sweepPortion = 2000
	sweepPause   = 20 * time.Millisecond
)

// scheduleSweep starts a sweep after sweepInterval, unless one is scheduled.
func (b *backend) scheduleSweep() {
	if !b.sweepScheduled.Load() && b.sweepScheduled.CompareAndSwap(false, true) {
		time.AfterFunc(sweepInterval, func() { b.tasks.Go(b.sweep) })
	}
}

// sweep deletes obsolete rows while it makes progress. After a failure, the next call
// schedules another attempt.
func (b *backend) sweep() {
	b.sweepScheduled.Store(false)
	if !b.setup.Passed() || !b.sweeping.CompareAndSwap(false, true) {
		return
	}
	defer b.sweeping.Store(false)
	for previous := int64(0); ; {
		ctx, cancel := context.WithTimeout(b.tasks.Context(), sweepInterval)
		row := pgsql.One(b.exec(ctx, request{sql: b.st.sweep, args: []string{pgsql.Int(sweepPortion)}}))
		cancel()
		now, oldest := row.Int(), row.Int()
		if row.Err != nil || oldest == 0 || oldest > now+sweepHorizon.Microseconds() {
			return
		}
		// Under load, rows become obsolete all the time. Those are left to the next sweep.
		if oldest > now-time.Second.Microseconds() || oldest == previous || task.Sleep(b.tasks.Context(), sweepPause) != nil {
			b.scheduleSweep()
			return
		}
		previous = oldest
	}
}
