package main

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm/cmd/dlm/internal/traffic"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// One call can need ten round trips: to connect, to log in, to check a schema and to write.
// No fixed timeout allows for that on a slow store and also reports a dead one quickly. The
// clients do not report their progress, so dlm watches their connections.

const (
	// trafficInterval is the time between two looks at the connections.
	trafficInterval = 500 * time.Millisecond
	// maxSlowCall ends a call that the store never completes, although it sends data.
	maxSlowCall = 90 * time.Second
)

// awaitSilence waits until the store has sent no slow response for this long, or ctx ends.
// After such a response it waits for at least twice storeTimeout. It returns the limit that
// it has reached. Data does not count while failing reports true, because it may be only
// error messages.
func (a *app) awaitSilence(ctx context.Context, silence time.Duration, failing func() bool) time.Duration {
	var monitor traffic.Monitor
	began, limit := time.Now(), silence
	for time.Since(began) < limit {
		if task.Sleep(ctx, min(trafficInterval, limit-time.Since(began))) != nil {
			break
		}
		if monitor.Progressed(a.sys().Connections()) && !failing() {
			// A request that times out loses its response, and the retry takes as long again.
			limit = min(time.Since(began)+max(silence, 2*storeTimeout), maxSlowCall)
		}
	}
	return limit
}

// callContext returns the context for a call about the job's lock. It ends after
// storeTimeout, or later if the store is slow but responds.
func (j *job) callContext(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		j.app.awaitSilence(ctx, storeTimeout, j.trace.failing)
		cancel(context.DeadlineExceeded)
	}()
	return timeoutContext{ctx}, func() { cancel(nil) }
}

// timeoutContext reports a cancellation for a timeout as that timeout.
type timeoutContext struct{ context.Context }

func (c timeoutContext) Err() error {
	if errors.Is(context.Cause(c.Context), context.DeadlineExceeded) {
		return context.DeadlineExceeded
	}
	return c.Context.Err()
}
