package sharing

import (
	"context"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/lease"
)

// TickHolder returns the holder that decides a tick's state, and that state. There must
// be at least one holder.
func TickHolder(holders []driver.HolderInfo, store driver.Properties) (driver.HolderInfo, Tick) {
	for _, holder := range holders {
		judged := holder
		if store.SessionLeases { // the remaining time is the session's, and can exceed a running tick's TTL
			judged.Remaining = 0
		}
		if state := TickState(judged); state != Blocked {
			return holder, state
		}
	}
	return holders[0], Blocked
}

// Cutoff returns when a standby that started at began must give up.
//
// A run that finishes after began keeps its key for a window from then. So a key that is
// free before the cutoff has no finished run that the standby failed to see.
func Cutoff(began time.Time, window time.Duration) time.Time {
	return began.Add(window - lease.DriftMargin(window))
}

type (
	startKey   struct{}
	minHoldKey struct{}
)

// WithStart returns a context under which a takeover's window counts from began. The
// command uses it to include the time that it took to open the store.
func WithStart(ctx context.Context, began time.Time) context.Context {
	return context.WithValue(ctx, startKey{}, began)
}

// Start returns the time given to [WithStart], or else the current time.
func Start(ctx context.Context) time.Time {
	if began, ok := ctx.Value(startKey{}).(time.Time); ok {
		return began
	}
	return time.Now()
}

// WithMinHold returns a context whose acquisitions have [OnceRole]. Unlike an option, a
// context also passes through managers that have only TryLock.
func WithMinHold(ctx context.Context) context.Context {
	return context.WithValue(ctx, minHoldKey{}, true)
}

// IsMinHold reports whether ctx comes from [WithMinHold].
func IsMinHold(ctx context.Context) bool { return ctx.Value(minHoldKey{}) != nil }
