package batch

import (
	"context"

	"github.com/go-dlm/dlm/driver"
)

// Step is one call of Acquire or Release, with its result.
type Step struct {
	Release bool
	Request driver.Request // the argument of Acquire
	Lease   driver.Lease   // the result of Acquire, or the argument of Release
	Err     error
}

// Runner is a backend that takes calls which arrive as a batch, without a
// goroutine for each.
type Runner interface {
	// RunSteps has the effect of concurrent calls for the steps, and sets their results.
	RunSteps(ctx context.Context, steps []Step)
}
