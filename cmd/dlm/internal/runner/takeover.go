package runner

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/cmd/dlm/internal/stop"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/sharing"
)

// tickRun is a call of [dlm.Takeover.Do] whose function stands for the command. The function
// returns nil if finish is called, and fails when the lock ends in another way.
type tickRun struct {
	finished chan struct{}
	result   chan error // of Do; has room for it
}

// finish marks the tick as finished, and returns the result.
func (t *tickRun) finish() error {
	close(t.finished)
	return <-t.result
}

// claimTick stands by until this host is to run the job of --takeover.
func (j *job) claimTick(ctx context.Context) (*dlm.Lock, error) {
	if room := dlm.MaxKeyLen - len(sharing.TTLCheckSuffix); len(j.key) > room {
		return nil, failure.Errorf(failure.Usage, "KEY has %d bytes, must have at most %d with --takeover", len(j.key), room)
	}
	store := &tickStore{Manager: j.manager, r: j.request}
	// With RetryFailed the function alone decides; see endTick.
	takeover, err := dlm.NewTakeover(store, tickJob, j.cmd.Takeover, &dlm.TakeoverConfig{TTL: j.want.TTL, RetryFailed: true})
	if err != nil {
		return nil, err
	}
	// ctx ends when the lock has been taken, so it must limit only the wait.
	runCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer context.AfterFunc(ctx, cancel)()
	tick, claimed := &tickRun{finished: make(chan struct{}), result: make(chan error, 1)}, make(chan *dlm.Lock, 1)
	go func() {
		defer cancel()
		tick.result <- takeover.Do(sharing.WithStart(runCtx, j.began), "", func(ctx context.Context) error {
			claimed <- dlm.LockFromContext(ctx)
			select {
			case <-tick.finished:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
	}()
	select {
	case lock := <-claimed:
		j.tick = tick
		return lock, nil
	case err := <-tick.result:
		return nil, j.explainSkip(err, store.state())
	}
}

// explainSkip describes in the terms of --takeover why this host does not run the job.
func (j *job) explainSkip(err error, seen sharing.Tick) error {
	held, isHeld := errors.AsType[*dlm.LockConflictError](err)
	switch {
	case errors.Is(err, dlm.ErrInvalid) && strings.Contains(err.Error(), "for the window"):
		return failure.Errorf(failure.Usage, "--takeover: %s", strings.Replace(display.PlainError(err), "lower --ttl", "lower --takeover", 1))
	case isHeld && held.Holder == "" && held.Reason != "": // not a conflict, which -E 0 would hide
		return failure.Errorf(failure.Unavailable, "%v granted no lock before --takeover ended: %s", j.env.Store, held.Reason)
	case isHeld && seen == sharing.Blocked:
		held.Reason = "--takeover ended before the job could run"
		if j.want.HideConflict { // unlike other conflicts, this one may mean that no host has run the job
			j.out.Say("warning: %s: %s is held by %s", held.Reason, j.name, display.Holder(held.Holder))
		}
	case isHeld && seen == sharing.Finished:
		held.Reason = "that run has finished"
	case isHeld && seen == sharing.Running:
		held.Reason = "this host's --takeover ended before it saw that run end"
	}
	return err
}

// endTick ends the lock after the command has run. It marks the job as finished, or
// releases it to a standby.
func (j *job) endTick() error {
	if !j.finishedTick() {
		j.out.Notice("the job has not finished; a standby may run it (--takeover)")
		return j.release()
	}
	err := j.tick.finish()
	loss, lost := errors.AsType[*dlm.LostError](err)
	if err != nil && (!lost || loss.Reason == dlm.ReasonExpired) {
		j.out.Say("warning: cannot mark the job on %s as finished, so another host may run it again: %s",
			display.Quote(j.key), display.PlainError(err))
		return nil
	}
	return err
}

// killSignals are those with which a user, a shutdown or the kernel's OOM killer ends a job.
var killSignals = []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP}

// finishedTick reports whether the way in which the command ended counts as the job's run.
// A failure of the job does, but not one of its host.
func (j *job) finishedTick() bool {
	switch cause := j.plan.Cause(); {
	case cause == stop.MaxHold:
		return !j.cmd.RetryFailed
	case cause != stop.NotStopped, !j.exited:
		return false
	case j.exitCode() == 0:
		return true
	// The exit code also shows a signal that killed a script's child, because shells pass it on that way.
	case j.interrupted, slices.Contains(killSignals, syscall.Signal(j.exitCode()-signalBase)):
		return false
	}
	return !j.cmd.RetryFailed
}

// tickJob is the job's name for the library, whose keys start with it and an "@".
const tickJob = "job"

// tickStore is the manager as a [dlm.Takeover] sees it. It substitutes KEY for the library's
// name of the tick, because --min-hold, with which it must agree, uses KEY as it is.
type tickStore struct {
	*dlm.Manager
	r    *request
	seen atomic.Uint32 // the sharing.Tick of the last holder that was read
}

func (s *tickStore) storeKey(key string) string {
	return s.r.key + strings.TrimPrefix(key, tickJob+"@")
}

func (s *tickStore) state() sharing.Tick { return sharing.Tick(s.seen.Load()) }

func (s *tickStore) Acquire(ctx context.Context, key string, ttl time.Duration, opts *dlm.AcquireOptions) (*dlm.Lock, error) {
	lock, err := s.Manager.Acquire(ctx, s.storeKey(key), ttl, opts)
	if !strings.HasSuffix(key, sharing.StandbySuffix) {
		s.r.noteOutage(ctx, err)
	}
	return lock, err
}

func (s *tickStore) TryLock(ctx context.Context, key string, ttl time.Duration) (*dlm.Lock, error) {
	return s.Manager.TryLock(ctx, s.storeKey(key), ttl)
}

// GetLock also tells the request when it has become a standby.
func (s *tickStore) GetLock(ctx context.Context, key string) (*dlm.LockInfo, error) {
	info, err := s.Manager.GetLock(ctx, s.storeKey(key))
	if err != nil {
		s.r.noteOutage(ctx, err)
		return nil, err
	}
	if len(info.Holders) == 0 {
		if _, last, _ := s.r.trace.snapshot(); last.failures == 0 { // the store refuses a free key
			task.Signal(s.r.queued)
		}
		return info, nil
	}
	holder, state := sharing.TickHolder(info.Holders, s.Properties())
	s.seen.Store(uint32(state))
	s.r.trace.noteHolder(holder.Owner)
	if state == sharing.Running {
		s.r.inOutage.Store(false)
	}
	if state == sharing.Running || state == sharing.Blocked {
		task.Signal(s.r.queued)
	}
	return info, nil
}
