package connect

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
	// StoreTimeout is how long a release or an unscheduled renewal waits for a silent store.
	StoreTimeout = 5 * time.Second
	// MaxSlowCall ends a call that the store never completes, although it sends data.
	MaxSlowCall = 90 * time.Second
)

// Progress tells a slow store from a silent one. For the zero value, every store is silent.
type Progress struct {
	// Connections samples the connections of this process.
	Connections func() []traffic.Conn
	// Failing reports whether the store has just responded with an error. Data does not
	// count as progress then, because it may be only error messages.
	Failing func() bool
}

// awaitSilence waits until the store has sent no slow response for this long, or ctx ends.
// After such a response it waits for at least twice StoreTimeout. It returns the limit that
// it has reached.
func (p Progress) awaitSilence(ctx context.Context, silence time.Duration) time.Duration {
	var monitor traffic.Monitor
	began, limit := time.Now(), silence
	for time.Since(began) < limit {
		if task.Sleep(ctx, min(trafficInterval, limit-time.Since(began))) != nil {
			break
		}
		if p.Connections != nil && monitor.Progressed(p.Connections()) && !p.Failing() {
			// A request that times out loses its response, and the retry takes as long again.
			limit = min(time.Since(began)+max(silence, 2*StoreTimeout), MaxSlowCall)
		}
	}
	return limit
}

// CallContext returns the context for a call to the store. It ends after
// StoreTimeout, or later if the store is slow but responds.
func (p Progress) CallContext(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		p.awaitSilence(ctx, StoreTimeout)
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
