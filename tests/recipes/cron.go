package recipes

import (
	"context"
	"errors"

	"github.com/robfig/cron/v3"

	"github.com/go-dlm/dlm"
)

// OnOneNode returns a job for robfig/cron that calls run on only one of the nodes that
// schedule it. A node also skips its turn while an earlier run continues on any node.
//
// cron does not pass the scheduled time to a job, so all runs share one tick. The minimum
// hold of once must therefore be shorter than the interval between runs; half is a good
// choice. Use a schedule that is the same on all nodes, unlike "@every".
//
// If the lock is lost, the context of run is canceled, and report receives an error that
// matches [dlm.ErrLost]. It also receives the errors of run and of the store.
func OnOneNode(ctx context.Context, once *dlm.Once, run func(context.Context) error, report func(error)) cron.Job {
	return cron.FuncJob(func() {
		started := false
		err := once.Do(ctx, "", func(ctx context.Context) error {
			started = true
			return run(ctx)
		})
		skipped := !started && errors.Is(err, dlm.ErrHeld)
		if err != nil && !skipped {
			report(err)
		}
	})
}
