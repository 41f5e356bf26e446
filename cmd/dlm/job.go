package main

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/stop"
	"github.com/go-dlm/dlm/cmd/dlm/internal/supervise"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
	"github.com/go-dlm/dlm/internal/sharing"
)

// storeTimeout is how long a release or an unscheduled renewal waits for a silent store.
const storeTimeout = 5 * time.Second

// job is one dlm run.
type job struct {
	*request
	opts    *runOptions
	args    []string
	renewed chan struct{} // has room for one

	name string   // of the lock that is held, for messages; unlike request.name it names the item
	item string   // of --any
	tick *tickRun // of --takeover
	vars []string // for the command's environment, besides those of every lock
	// shardCtx is set under --shards, and ends when the shard moves or is lost. Such a job is
	// one of several, so it leaves the terminal and dlm's signals alone.
	shardCtx context.Context

	plan *stop.Planner
	proc child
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

	mu       sync.Mutex // guards the rest
	heldKey  string     // the key whose events concern the command; set after name
	renewErr error      // of the last renewal
	kept     *dlm.Event // the lease that outlives this process for --min-hold
}

func newJob(req *request, opts *runOptions, args []string) *job {
	j := &job{request: req, opts: opts, args: args, renewed: make(chan struct{}, 1)}
	req.observer = j
	switch {
	case opts.items != nil:
		req.obtain = j.takeItem // the key is not known yet
		return j
	case opts.takeover > 0:
		req.obtain = j.claimTick
	}
	j.follow(req.key, req.name)
	return j
}

// follow selects the lock whose events the job observes. The manager can have others, such
// as that on a pool's queue.
func (j *job) follow(key, name string) {
	j.name = name
	j.mu.Lock()
	defer j.mu.Unlock()
	j.heldKey = key
}

func (j *job) follows(key string) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return key == j.heldKey
}

// run is the whole job. The error carries the exit code.
func (j *job) run(ctx context.Context) error {
	defer j.close()
	if err := j.acquire(ctx); err != nil {
		return beforeStart(err)
	}
	if j.item != "" {
		j.follow(j.lock.Key, "the lock on "+display.Quote(j.lock.Key))
		j.vars = []string{"DLM_ITEM=" + j.item}
	}
	if j.tick != nil && sharing.TookOver(j.lock.Value) {
		j.Notice("taking over the job on %s, which another host did not finish", display.Quote(j.key))
	}
	err := j.supervise(ctx)
	j.recordExit(ctx, err)
	closeManager(j.manager, timeouts.Close)
	if j.diedOfCtrlC {
		j.recording.close(timeouts.Journal)
		j.Flush()
		j.dieOfInterrupt()
	}
	return err
}

// beforeStart adds to an error's message that the command did not run.
func beforeStart(err error) error {
	if exit, ok := errors.AsType[*exitError](err); ok && exit.err != nil {
		return exitWith(exit.code, "%w; the command was not started", exit.err)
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
		if j.setRenewErr(nil) != nil {
			j.Notice("%s was renewed", j.name)
		}
		select {
		case j.renewed <- struct{}{}:
		default:
		}
	case dlm.EventExtendFailed:
		if j.setRenewErr(e.Err) == nil {
			j.Notice("cannot renew %s, which expires in %v: %s; retrying",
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

// launch finds the command, and starts it once the lock has enough time left.
func (j *job) launch(ctx context.Context) error {
	path, err := supervise.LookPath(j.args[0])
	if err == nil {
		err = j.renewBeforeStart(ctx)
	}
	if err == nil {
		err = j.start(path, j.args)
	}
	if errors.Is(err, syscall.ENOEXEC) && supervise.IsScript(path) {
		// Like execvp(3), give a script without #! to the shell.
		err = j.start("/bin/sh", append([]string{"sh", "--", path}, j.args[1:]...))
	}
	return err
}

// start starts the command.
func (j *job) start(path string, args []string) error {
	sys := j.app.sys()
	now, deadline := j.deadline()
	j.plan = stop.NewPlanner(j.policy(), j.opts.maxHold, now, deadline)
	j.catchTerminalSignals()
	foreground := j.mayHandOverTerminal()
	proc, err := sys.Start(supervise.Spec{
		Path:         path,
		Args:         args,
		Env:          j.environ(),
		Schedule:     j.plan.Schedule(),
		Leftover:     j.policy().Notice(),
		LeaveRunning: j.opts.leaveRunning,
		Foreground:   foreground,
		JoinGroup:    j.sharesGroup(),
	})
	if err != nil && foreground {
		_ = j.tty.SetForeground(syscall.Getpgrp()) // the child took the terminal before exec failed
	}
	j.proc = proc
	return err
}

// notStarted releases the lock of a command that was not started, and says why
// it was not.
func (j *job) notStarted(err error) error {
	lost := j.lock.Err()
	j.release()
	_, isStart := errors.AsType[*supervise.StartError](err)
	switch {
	case errors.As(err, new(*exitError)):
		return beforeStart(err)
	case isStart, errors.Is(err, fs.ErrNotExist), errors.Is(err, fs.ErrPermission):
		// The command is at fault, whatever has become of the lock.
	case lost != nil:
		return exitWith(exitLost, "%s; the command was not started", display.PlainError(lost))
	case errors.Is(err, supervise.ErrTooLate) && j.plan.Terminating(j.app.sys().Now()) == stop.MaxHold:
		return exitWith(exitMaxHold, "--max-hold passed before the command could start")
	case errors.Is(err, supervise.ErrTooLate):
		return exitWith(exitLost, "%s was not renewed in time; the command was not started", j.name)
	}
	return cannotExecute(j.args[0], err)
}

// cannotExecute says why a command was not found or not started.
func cannotExecute(command string, err error) error {
	name := display.Quote(command)
	start, isStart := errors.AsType[*supervise.StartError](err)
	switch {
	case isStart && start.Err == syscall.ENOENT && fileExists(start.Path):
		return exitWith(exitCannotRun, "%s: its interpreter was not found", name)
	case errors.Is(err, fs.ErrNotExist):
		return exitWith(exitNotFound, "%s: command not found", name)
	case errors.Is(err, syscall.ENOEXEC):
		return exitWith(exitCannotRun, "%s: cannot be executed: not a program for this system, or a script", name)
	case isStart, errors.Is(err, fs.ErrPermission):
		return exitWith(exitCannotRun, "%s: cannot be executed: %w", name, err)
	}
	return exitWith(exitInternal, "%w", err)
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// environ is the environment of the command.
func (j *job) environ() []string {
	// The deadline is a moment on the monotonic clock; the command gets what
	// the wall clock will show then.
	deadline := time.Now().Add(time.Until(j.lock.Deadline())).UTC()
	held := slices.Clone(j.enclosing)
	if !j.opts.leaveRunning { // otherwise a descendant may wait for the key, since dlm does not wait for it
		held = append(held, j.lock.Value)
	}
	vars := []string{
		"DLM_KEY=" + j.lock.Key,
		"DLM_TOKEN=" + strconv.FormatInt(j.lock.Token, 10),
		"DLM_DEADLINE=" + deadline.Format(time.RFC3339Nano),
		envHeld + "=" + strings.Join(held, " "),
		envParentStore + "=" + j.store.String(),
	}
	vars = append(vars, j.vars...)
	if j.app.journalURL != "" {
		vars = append(vars, envJournal+"="+j.app.journalURL)
	}
	env := slices.DeleteFunc(os.Environ(), func(entry string) bool {
		return slices.ContainsFunc(vars, func(v string) bool {
			return strings.HasPrefix(entry, v[:strings.IndexByte(v, '=')+1])
		})
	})
	return append(env, vars...)
}

// loop passes events between the lock, the planner and the supervisor until no
// process is left.
func (j *job) loop(ctx context.Context) {
	lost, cancelled := j.lock.Done(), ctx.Done()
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
			j.interrupted = j.interrupted || slices.Contains(endings, sig)
			j.forward(sig.(syscall.Signal))
		case <-j.renewed:
			j.reschedule()
			early = j.planRenewal()
		case <-early:
			j.renewEarly(ctx)
		case <-lost:
			lost = nil
			j.lose(j.lock.Err())
		case <-shardEnded:
			shardEnded = nil
			j.giveUpShard(context.Cause(j.shardCtx))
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
		switch j.plan.Terminating(j.app.sys().Now()) {
		case stop.MaxHold:
			j.Say("the command has run for %v (--max-hold); stopping it", j.opts.maxHold)
		case stop.NotRenewed:
			j.Say("%s", j.notRenewed())
		}
	case supervise.Exited:
		j.status, j.exited = e.Status, true
		j.diedOfCtrlC = e.Status.Signaled() && e.Status.Signal() == syscall.SIGINT && j.interruptedAtTerminal()
	case supervise.Leftovers:
		j.Notice("the command left processes behind; stopping them before releasing the lock")
	case supervise.Stuck:
		j.Say("process %d cannot be killed: %v; waiting for it to end", e.Pid, e.Err)
	case supervise.ShimDied:
		j.supervisorDied = true
		if j.exited {
			break
		}
		if j.plan.SupervisorDied(j.app.sys().Now()) {
			j.Say("the supervisor of the command did not stop it in time; killing the command")
		} else {
			j.Say("the supervisor of the command was killed; killing the command")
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
	switch now := j.app.sys().Now(); reason {
	case dlm.ReasonGone, dlm.ReasonTaken, dlm.ReasonSession:
		j.proc.Reschedule(j.plan.Revoked(now))
	default:
		j.proc.Reschedule(j.plan.Expired(now))
	}
	j.Say("lost %s (token %d): %s; stopping the command", j.name, j.lock.Token, cmp.Or(lossCauses[reason], err.Error()))
}

// giveUpShard stops the command because its shard moves, or the membership has ended.
func (j *job) giveUpShard(cause error) {
	switch {
	case j.lock.Err() != nil: // loop handles the loss of the shard's own lock
	case errors.Is(cause, dlm.ErrLost):
		j.lose(cause)
	default:
		j.Notice("giving up %s; stopping its command", j.name)
		j.proc.Reschedule(j.plan.Moved(j.app.sys().Now()))
	}
}

var lossCauses = map[dlm.LostReason]string{
	dlm.ReasonExpired: "it was not renewed in time",
	dlm.ReasonGone:    "it was removed from the store",
	dlm.ReasonTaken:   "it was removed from the store and has a new holder",
	dlm.ReasonSession: "the store has ended the session",
}

// finish releases the lock when all processes are gone, and turns what happened
// into the exit code.
func (j *job) finish(ctx context.Context) error {
	lost := j.lock.Err() != nil
	if !lost {
		err := j.endLock(ctx)
		if loss, ok := errors.AsType[*dlm.LostError](err); ok && loss.Reason != dlm.ReasonExpired {
			// It was taken away while the command ran, and not noticed.
			lost, j.lateLoss = true, loss
			j.Say("lost %s (token %d) before the command finished: %s", j.name, j.lock.Token, display.PlainError(loss))
		} else if err != nil {
			j.Say("cannot release %s, which expires within %v: %s",
				j.name, max(j.lock.TTL, j.opts.minHold), display.PlainError(err))
		}
	}
	switch cause := j.plan.Cause(); {
	case lost, cause == stop.NotRenewed:
		j.diedOfCtrlC = false
		return &exitError{code: exitLost}
	case cause == stop.MaxHold:
		return &exitError{code: exitMaxHold}
	case cause == stop.SupervisorKilled, !j.exited:
		return &exitError{code: exitInternal} // said before
	case j.exitCode() != 0:
		return &exitError{code: j.exitCode()}
	}
	return nil
}

// exitCode returns the command's status as a shell reports it.
func (j *job) exitCode() int {
	if j.status.Signaled() {
		return exitSignal + int(j.status.Signal())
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
	ctx, cancel := j.callContext(context.Background())
	defer cancel()
	return j.lock.Release(ctx)
}
