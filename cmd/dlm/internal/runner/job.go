package runner

import (
	"context"
	"errors"
	"sync"
	"syscall"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/cmd/dlm/internal/stop"
	"github.com/go-dlm/dlm/cmd/dlm/internal/supervise"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
	"github.com/go-dlm/dlm/internal/sharing"
)

// job is one dlm run. dlm acquire uses only its lock, and dlm check only its command.
type job struct {
	*request
	cmd      *Command
	renewed  <-chan struct{} // receives after a renewal
	renewals chan<- struct{} // the other end of renewed; has room for one

	name     string         // of the lock that is held, for messages; unlike request.name it names the item
	items    *dlm.MultiLock // of a --count above 1; request.lock is then the first of them
	attached *attachment    // of dlm check
	tick     *tickRun       // of --takeover
	vars     []string       // for the command's environment, besides those of every lock
	// shardCtx is set under --shards, and ends when the shard moves or is lost. Such a job is
	// one of several, so it leaves the terminal and dlm's signals alone.
	shardCtx context.Context

	plan *stop.Planner
	proc Process
	tty  *supervise.Terminal // nil without a controlling terminal
	// witness is set if the command is in dlm's process group.
	witness *supervise.Witness

	status         syscall.WaitStatus // of the command
	exited         bool               // status is known
	supervisorDied bool
	interrupted    bool           // dlm received a signal to exit
	diedOfCtrlC    bool           // the command died of Ctrl-C at the terminal
	sawCtrlC       bool           // the witness has reported a SIGINT
	warnedGrace    bool           // dlm has said that --grace does not fit
	lateLoss       *dlm.LostError // a loss that only the release revealed

	mu          sync.Mutex      // guards the rest
	heldKeys    []string        // the keys whose events concern the command; set after name
	renewedKeys map[string]bool // see completesRenewal
	renewErr    error           // of the last renewal
	kept        *dlm.Event      // the lease that outlives this process for --min-hold
}

func newJob(req *request, cmd *Command) *job {
	renewed := make(chan struct{}, 1)
	j := &job{request: req, cmd: cmd, renewed: renewed, renewals: renewed}
	req.observer = j
	req.minHold, req.window = cmd.MinHold, cmd.Takeover
	switch {
	case req.want.Items != nil:
		req.obtain = j.takeItems // the keys are not known yet
		return j
	case cmd.Takeover > 0:
		req.obtain = j.claimTick
	}
	j.follow(req.name, req.key)
	return j
}

// run is the whole job.
func (j *job) run(ctx context.Context) error {
	defer j.close()
	if err := j.acquire(ctx); err != nil {
		return beforeStart(err)
	}
	if j.tick != nil && sharing.TookOver(j.lock.Value) {
		j.out.Notice("taking over the job on %s, which another host did not finish", display.Quote(j.key))
	}
	err := j.supervise(ctx)
	j.recordExit(ctx, err)
	connect.CloseManager(j.manager, timeouts.Close)
	if j.diedOfCtrlC {
		j.recording.Close(timeouts.Journal)
		j.out.Flush()
		j.dieOfInterrupt()
	}
	return err
}

// Observe implements [dlm.Observer].
func (j *job) Observe(e dlm.Event) {
	if !j.follows(e.Key) {
		return
	}
	switch e.Kind {
	case dlm.EventReleased:
		j.noteKept(e)
	case dlm.EventExtended:
		if !j.completesRenewal(e.Key) {
			return
		}
		if j.setRenewErr(nil) != nil {
			j.out.Notice("%s was renewed", j.name)
		}
		select {
		case j.renewals <- struct{}{}:
		default:
		}
	case dlm.EventExtendFailed:
		if j.setRenewErr(e.Err) == nil {
			j.out.Notice("cannot renew %s, which expires in %v: %s; retrying",
				j.name, display.Round(e.Margin), display.PlainError(e.Err))
		}
	}
}

// setRenewErr keeps the error of the last renewal and returns the one before.
func (j *job) setRenewErr(err error) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	old := j.renewErr
	j.renewErr = err
	return old
}

// supervise runs the command under the lock, and releases the lock when all
// processes are gone.
func (j *job) supervise(ctx context.Context) error {
	if err := j.beginMinHold(ctx); err != nil {
		_ = j.release() // err says more
		return beforeStart(err)
	}
	if err := j.openTerminal(); err != nil {
		return j.notStarted(err)
	}
	defer j.closeTerminal()
	if err := j.launch(ctx); err != nil {
		return j.notStarted(err)
	}
	j.preventEndlessSuspension()
	j.loop(ctx)
	j.restoreTerminal()
	return j.finish(ctx)
}

// finish releases the lock when all processes are gone, and turns what happened
// into the job's result.
func (j *job) finish(ctx context.Context) error {
	lost := j.holding().Err() != nil
	if lost && j.holdsAny() {
		_ = j.release() // of the other items; the loss has been reported
	}
	if !lost {
		err := j.endLock(ctx)
		if loss, ok := errors.AsType[*dlm.LostError](err); ok && loss.Reason != dlm.ReasonExpired {
			// It was taken away while the command ran, and not noticed.
			lost, j.lateLoss = true, loss
			j.out.Say("lost %s before the command finished: %s", j.describeLost(loss), display.PlainError(loss))
		} else if err != nil {
			j.out.Say("cannot release %s, which expires within %v: %s",
				j.name, max(j.lock.TTL, j.cmd.MinHold), display.PlainError(err))
		}
	}
	switch cause := j.plan.Cause(); {
	case lost, cause == stop.NotRenewed:
		j.diedOfCtrlC = false
		return &failure.Error{Kind: failure.Lost}
	case cause == stop.MaxHold:
		return &failure.Error{Kind: failure.MaxHold}
	case cause == stop.SupervisorKilled, !j.exited:
		return &failure.Error{Kind: failure.Internal} // said before
	case j.exitCode() != 0:
		return &failure.Error{Kind: failure.CommandFailed, Status: j.exitCode()}
	}
	return nil
}

// signalBase plus a signal's number is the status that a shell reports for a killed command.
const signalBase = 128

// exitCode returns the command's status as a shell reports it.
func (j *job) exitCode() int {
	if j.status.Signaled() {
		return signalBase + int(j.status.Signal())
	}
	return j.status.ExitStatus()
}

// endLock gives the lock up after the command has run.
func (j *job) endLock(ctx context.Context) error {
	if j.tick != nil {
		return j.endTick()
	}
	return j.releaseAfterMinHold(ctx)
}

func (j *job) release() error {
	ctx, cancel := j.storeProgress().CallContext(context.Background())
	defer cancel()
	return j.holding().Release(ctx)
}
