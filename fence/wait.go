package fence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"
)

// ErrBlocked reports that a guard gave up waiting for another write to the
// resource. Nothing was written. The other writer may be paused; retry later.
var ErrBlocked = errors.New("dlm: another writer blocks the resource")

// The defaults of the options Grace and MaxWait.
const (
	defaultGrace   = 5 * time.Second
	defaultMaxWait = 30 * time.Second
)

// limitWait applies the option MaxWait to ctx. When it has passed, the context's
// cause matches [ErrBlocked].
func limitWait(ctx context.Context, resource string, maxWait time.Duration) (context.Context, context.CancelFunc) {
	if maxWait < 0 {
		return ctx, func() {}
	}
	maxWait = cmp.Or(maxWait, defaultMaxWait)
	return context.WithTimeoutCause(ctx, maxWait, &blockedError{resource, maxWait})
}

type blockedError struct {
	resource string
	waited   time.Duration
}

func (e *blockedError) Error() string {
	return fmt.Sprintf("%v: waited %v for %q; retry later, or resume or stop that writer", ErrBlocked, e.waited, e.resource)
}

func (e *blockedError) Unwrap() error { return ErrBlocked }
