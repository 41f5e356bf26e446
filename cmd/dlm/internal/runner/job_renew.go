package runner

import (
	"context"
	"time"

	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/interrupt"
	"github.com/go-dlm/dlm/cmd/dlm/internal/stop"
)

// The manager renews a lock in time for its deadline. The command is stopped before
// that, so a job sometimes needs a renewal sooner than the manager would send one.

func (j *job) policy() stop.Policy { return stop.NewPolicy(j.lock.TTL, j.cmd.Grace) }

// deadline returns the current time and the lock's deadline on the supervisor's clock.
func (j *job) deadline() (now, deadline stop.Instant) {
	// With the clock read first, a pause between the two readings makes the deadline earlier.
	now = j.sys.Now()
	return now, now.Add(time.Until(j.holding().Deadline()))
}

// reschedule sends the supervisor the schedule for the lock's current deadline.
func (j *job) reschedule() { j.proc.Reschedule(j.plan.Renewed(j.deadline())) }

// renewBeforeStart renews a lock that has little time left, as after a hand-over. It waits
// for a successful renewal, so that the command does not start only to be stopped.
func (j *job) renewBeforeStart(ctx context.Context) error {
	// Several items were granted at different times. From this renewal on, theirs coincide.
	if j.items == nil && time.Until(j.holding().Deadline()) >= j.lock.TTL/3*2 {
		return nil
	}
	j.renewEarly(ctx)
	for {
		select {
		case <-j.renewed:
			return nil
		case <-j.holding().Done():
			return j.holding().Err()
		case <-ctx.Done():
			return context.Cause(ctx)
		case sig := <-j.signals:
			if interrupt.Is(sig) {
				return interruptedWhile(sig, "renewing "+j.name)
			}
		}
	}
}

// planRenewal returns a channel that receives when the next renewal must have been sent.
func (j *job) planRenewal() <-chan time.Time {
	left := time.Until(j.holding().Deadline())
	if grace := j.policy().Within(left).Grace; grace < j.cmd.Grace/10*9 && !j.warnedGrace {
		j.warnedGrace = true
		j.out.Notice("the store guarantees %s for only %v after a renewal, so --grace is cut to half of that", j.name, display.Round(left))
	}
	return time.After(j.policy().RenewAfter(left))
}

// renewEarly starts a renewal, unless the manager is already sending or retrying one.
// The result arrives in Observe, and the manager retries after a failure.
func (j *job) renewEarly(ctx context.Context) {
	j.mu.Lock()
	failing := j.renewErr != nil
	j.mu.Unlock()
	busy := failing || j.trace.renewals.Load() > 0
	if busy && j.items == nil { // the manager's renewal may cover only some of the items
		return
	}
	go func() { _ = j.holding().Extend(ctx, j.lock.TTL) }()
}
