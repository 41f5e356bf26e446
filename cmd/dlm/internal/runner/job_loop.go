package runner

import (
	"cmp"
	"context"
	"errors"
	"syscall"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/interrupt"
	"github.com/go-dlm/dlm/cmd/dlm/internal/stop"
	"github.com/go-dlm/dlm/cmd/dlm/internal/supervise"
)

// loop passes events between the lock, the planner and the supervisor until no
// process is left.
func (j *job) loop(ctx context.Context) {
	lost, cancelled := j.holding().Done(), ctx.Done()
	var shardEnded <-chan struct{}
	if j.shardCtx != nil {
		shardEnded = j.shardCtx.Done()
	}
	early := j.planRenewal()
	for {
		select {
		case e, more := <-j.proc.Events():
			if !more {
				return
			}
			j.handle(e)
		case sig := <-j.signals:
			j.interrupted = j.interrupted || interrupt.Is(sig)
			j.forward(sig.(syscall.Signal))
		case <-j.renewed:
			j.reschedule()
			early = j.planRenewal()
		case <-early:
			j.renewEarly(ctx)
		case <-lost:
			lost = nil
			j.lose(j.holding().Err())
		case <-shardEnded:
			shardEnded = nil
			j.giveUpShard(context.Cause(j.shardCtx))
		case reason := <-j.keeperStops():
			j.stopForKeeper(reason)
		case <-cancelled:
			cancelled = nil
			j.proc.Signal(syscall.SIGTERM)
		}
	}
}

// handle processes an event from the supervisor.
func (j *job) handle(e supervise.Event) {
	switch e.Kind {
	case supervise.Stopped:
		j.suspended(e.Signal)
	case supervise.Terminating:
		switch j.plan.Terminating(j.sys.Now()) {
		case stop.MaxHold:
			j.out.Say("the command has run for %v (--max-hold); stopping it", j.cmd.MaxHold)
		case stop.NotRenewed:
			j.out.Say("%s", j.notRenewed())
		}
	case supervise.Exited:
		j.status, j.exited = e.Status, true
		j.diedOfCtrlC = e.Status.Signaled() && e.Status.Signal() == syscall.SIGINT && j.interruptedAtTerminal()
	case supervise.Leftovers:
		j.out.Notice("the command left processes behind; stopping them while the lock is held")
	case supervise.Stuck:
		j.out.Say("process %d cannot be killed: %v; waiting for it to end", e.Pid, e.Err)
	case supervise.ShimDied:
		j.supervisorDied = true
		if j.exited {
			break
		}
		if j.plan.SupervisorDied(j.sys.Now()) {
			j.out.Say("the supervisor of the command did not stop it in time; killing the command")
		} else {
			j.out.Say("the supervisor of the command was killed; killing the command")
		}
	}
}

// notRenewed returns the message for a stop that failed renewals have caused.
func (j *job) notRenewed() string {
	s := j.name + " was not renewed in time; stopping the command before the lock expires"
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.renewErr != nil {
		s += ": " + display.PlainError(j.renewErr)
	}
	return s
}

// lose stops the command after the loss of the lock.
func (j *job) lose(err error) {
	var reason dlm.LostReason
	if loss, ok := errors.AsType[*dlm.LostError](err); ok {
		reason = loss.Reason
	}
	switch now := j.sys.Now(); reason {
	case dlm.ReasonGone, dlm.ReasonTaken, dlm.ReasonSession:
		j.proc.Reschedule(j.plan.Revoked(now))
	default:
		j.proc.Reschedule(j.plan.Expired(now))
	}
	j.out.Say("lost %s: %s; stopping the command", j.describeLost(err), cmp.Or(lossCauses[reason], err.Error()))
}

// giveUpShard stops the command because its shard moves, or the membership has ended.
func (j *job) giveUpShard(cause error) {
	switch {
	case j.holding().Err() != nil: // loop handles the loss of the shard's own lock
	case errors.Is(cause, dlm.ErrLost):
		j.lose(cause)
	default:
		j.out.Notice("giving up %s; stopping its command", j.name)
		j.proc.Reschedule(j.plan.Moved(j.sys.Now()))
	}
}

var lossCauses = map[dlm.LostReason]string{
	dlm.ReasonExpired: "it was not renewed in time",
	dlm.ReasonGone:    "it was removed from the store",
	dlm.ReasonTaken:   "it was removed from the store and has a new holder",
	dlm.ReasonSession: "the store has ended the session",
}
