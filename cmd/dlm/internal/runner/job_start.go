package runner

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"syscall"

	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/cmd/dlm/internal/stop"
	"github.com/go-dlm/dlm/cmd/dlm/internal/supervise"
)

// launch finds the command, and starts it once the lock has enough time left.
func (j *job) launch(ctx context.Context) error {
	path, err := supervise.LookPath(j.cmd.Args[0])
	if err == nil {
		err = j.renewBeforeStart(ctx)
	}
	if err == nil {
		err = j.start(path, j.cmd.Args)
	}
	if errors.Is(err, syscall.ENOEXEC) && supervise.IsScript(path) {
		// Like execvp(3), give a script without #! to the shell.
		err = j.start("/bin/sh", append([]string{"sh", "--", path}, j.cmd.Args[1:]...))
	}
	return err
}

// start starts the command.
func (j *job) start(path string, args []string) error {
	now, deadline := j.deadline()
	j.plan = stop.NewPlanner(j.policy(), j.cmd.MaxHold, now, deadline)
	j.catchTerminalSignals()
	foreground := j.mayHandOverTerminal()
	proc, err := j.sys.Start(supervise.Spec{
		Path:         path,
		Args:         args,
		Env:          j.environ(),
		Schedule:     j.plan.Schedule(),
		Leftover:     j.policy().Notice(),
		LeaveRunning: j.cmd.LeaveRunning,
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
	lost := j.holding().Err()
	j.release()
	_, isStart := errors.AsType[*supervise.StartError](err)
	switch {
	case errors.As(err, new(*failure.Error)):
		return beforeStart(err)
	case isStart, errors.Is(err, fs.ErrNotExist), errors.Is(err, fs.ErrPermission):
		// The command is at fault, whatever has become of the lock.
	case lost != nil:
		return failure.Errorf(failure.Lost, "%s; the command was not started", display.PlainError(lost))
	case errors.Is(err, supervise.ErrTooLate) && j.plan.Terminating(j.sys.Now()) == stop.MaxHold:
		return failure.Errorf(failure.MaxHold, "--max-hold passed before the command could start")
	case errors.Is(err, supervise.ErrTooLate):
		return failure.Errorf(failure.Lost, "%s was not renewed in time; the command was not started", j.name)
	}
	return cannotExecute(j.cmd.Args[0], err)
}

// beforeStart adds to an error's message that the command did not run.
func beforeStart(err error) error {
	if f, ok := errors.AsType[*failure.Error](err); ok && f.Err != nil {
		return f.WithMessage("%w; the command was not started", f.Err)
	}
	return err
}

// cannotExecute says why a command was not found or not started.
func cannotExecute(command string, err error) error {
	name := display.Quote(command)
	start, isStart := errors.AsType[*supervise.StartError](err)
	switch {
	case isStart && start.Err == syscall.ENOENT && fileExists(start.Path):
		return failure.Errorf(failure.CannotExecute, "%s: its interpreter was not found", name)
	case errors.Is(err, fs.ErrNotExist):
		return failure.Errorf(failure.NotFound, "%s: command not found", name)
	case errors.Is(err, syscall.ENOEXEC):
		return failure.Errorf(failure.CannotExecute, "%s: cannot be executed: not a program for this system, or a script", name)
	case isStart, errors.Is(err, fs.ErrPermission):
		return failure.Errorf(failure.CannotExecute, "%s: cannot be executed: %w", name, err)
	}
	return failure.Errorf(failure.Internal, "%w", err)
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
