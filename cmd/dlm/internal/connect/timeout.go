package connect

import (
	"context"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// FailoverAllowance is the extra time that a client gets to find a working server.
const FailoverAllowance = 20 * time.Second

// Timeout is --connect-timeout, the limit for the store's first response.
type Timeout struct {
	Limit time.Duration
	// Explicit is true if the user has set the limit, which is then never extended.
	Explicit bool
}

// Start calls expired with a [NoResponseError] when the limit has passed, unless stop is
// called first. A default limit is extended while the store shows progress. It is also
// extended if one of several servers accepts connections, because clients try them in turn.
func (t Timeout) Start(ctx context.Context, store *dlmurl.Store, progress Progress, expired func(error)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		limit := t.Limit
		if t.Explicit {
			_ = task.Sleep(ctx, limit) // ctx is checked below
		} else {
			limit = progress.awaitSilence(ctx, limit)
			if ctx.Err() == nil && len(store.Addrs) > 1 && len(probeAll(ctx, store)) < len(store.Addrs) {
				limit += progress.awaitSilence(ctx, FailoverAllowance)
			}
			limit = limit.Truncate(time.Second)
		}
		if ctx.Err() == nil {
			expired(NoResponseError{limit})
		}
	}()
	return cancel
}

// NoResponseError reports that --connect-timeout has passed.
type NoResponseError struct{ after time.Duration }

func (e NoResponseError) Error() string {
	return fmt.Sprintf("timed out after %v (--connect-timeout)", e.after)
}

// Describe adds the address and the cause. lastErr is the last failed request,
// or nil.
func (e NoResponseError) Describe(ctx context.Context, store *dlmurl.Store, lastErr error) string {
	return fmt.Sprintf("%v %v: %s", store, e, explain(ctx, store, lastErr))
}
