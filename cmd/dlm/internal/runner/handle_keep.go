package runner

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/background"
	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/cmd/dlm/internal/handle"
	"github.com/go-dlm/dlm/cmd/dlm/internal/interrupt"
	"github.com/go-dlm/dlm/cmd/dlm/internal/keeper"
	"github.com/go-dlm/dlm/cmd/dlm/internal/proc"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// processPoll is the time between two checks that another process still runs.
const processPoll = 100 * time.Millisecond

// Renewal says when [Keep] releases its lock without being asked.
type Renewal struct {
	// While is the process whose end releases the lock, unless it is nil.
	While *proc.ID
	// MaxHold limits the hold, unless it is zero.
	MaxHold time.Duration
}

func (r Renewal) String() string {
	text := "until dlm release"
	if r.While != nil {
		text += fmt.Sprintf(" or the end of process %d", r.While.Pid)
	}
	if r.MaxHold > 0 {
		text += fmt.Sprintf(", for at most %v", r.MaxHold)
	}
	return text
}

// Keep takes a lock, passes its handle to write, and moves to the background. It renews
// the lock until that is released or lost. Every error is a [*failure.Error].
func Keep(ctx context.Context, env Env, lock Lock, renewal Renewal, self *background.Process, write func(handle.Handle) error) error {
	j := newJob(newRequest(&env, &lock), &Command{})
	defer j.close()
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	if renewal.While != nil {
		go endUnless(ctx, renewal.While.Running, end, fmt.Errorf("process %d has ended", renewal.While.Pid))
	}
	if err := j.acquireForCaller(ctx, self); err != nil {
		return err
	}
	defer connect.CloseManager(j.manager, timeouts.Close)

	listener, err := keeper.Listen()
	if err != nil {
		return failure.Errorf(failure.Internal, "cannot create the socket of the background process; check TMPDIR: %w", err)
	}
	h := j.lockHandle()
	h.Socket = listener.Addr().String()
	j.out.Notice("acquired %s (token %d); renewing it %v", j.name, j.lock.Token, renewal)
	j.out.Flush()
	if err := self.Ready(func() error { return write(h) }); err != nil {
		keeper.Remove(h.Socket)
		return failure.Errorf(failure.Internal, "cannot write the output: %w", errors.Join(err, listener.Close(), j.release()))
	}

	if renewal.MaxHold > 0 {
		limit := time.AfterFunc(renewal.MaxHold, func() { end(fmt.Errorf("--max-hold %v has passed", renewal.MaxHold)) })
		defer limit.Stop()
	}
	go j.endAtSignal(ctx, end)
	err = keeper.Serve(ctx, listener, keeper.Config{Lock: j.holding(), TTL: j.lock.TTL, Renewed: j.renewed, Release: j.release})
	if loss, lost := errors.AsType[*dlm.LostError](err); err == nil || lost && loss.Reason != dlm.ReasonExpired {
		keeper.Remove(h.Socket)
	}
	return nil
}

// acquireForCaller is acquire, but gives up if nobody waits for the handle any more.
func (j *job) acquireForCaller(ctx context.Context, self *background.Process) error {
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	go endUnless(ctx, func() bool { return !self.Abandoned() }, end, errors.New("dlm acquire was killed"))
	err := j.acquire(ctx)
	if err != nil && ctx.Err() != nil {
		return failure.Errorf(failure.Held, "stopped waiting for %s: %w", j.request.name, context.Cause(ctx))
	}
	return err
}

// endUnless calls end as soon as running reports false, unless ctx ends first.
func endUnless(ctx context.Context, running func() bool, end context.CancelCauseFunc, cause error) {
	for running() {
		if task.Sleep(ctx, processPoll) != nil {
			return
		}
	}
	end(cause)
}

func (j *job) endAtSignal(ctx context.Context, end context.CancelCauseFunc) {
	for {
		select {
		case <-ctx.Done():
			return
		case sig := <-j.signals:
			if interrupt.Is(sig) {
				end(fmt.Errorf("its background process received a signal (%v)", sig))
			}
		}
	}
}
