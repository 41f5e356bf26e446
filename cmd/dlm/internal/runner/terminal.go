package runner

import (
	"context"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/supervise"
)

// The command normally has a process group of its own, so that it can be signalled
// as a whole. At a terminal, dlm therefore does for it what a shell does for its
// jobs: it puts the group into the foreground, and when the command is
// suspended, it suspends itself, so that the shell takes over.
//
// Only one group can have the terminal. If dlm is part of a pipeline or a script,
// the command therefore joins dlm's group, as under flock(1). The kernel then
// suspends, resumes and interrupts all of them together.

// openTerminal finds the controlling terminal and chooses the command's group.
func (j *job) openTerminal() (err error) {
	if j.tty = j.sys.OpenTerminal(); j.tty == nil || !supervise.CanJoinGroup() {
		return nil
	}
	// The shell may not have started the rest of a pipeline yet.
	alone := !supervise.WritesToPipe() && !supervise.GroupHasOthers()
	abandoned := !supervise.CanSuspend() && j.tty.Foreground() != unix.Getpgrp()
	if !alone && !abandoned {
		j.witness, err = supervise.StartWitness()
	}
	return err
}

func (j *job) closeTerminal() {
	if j.witness != nil {
		j.witness.Close()
	}
}

// catchTerminalSignals makes dlm forward the signals of job control and of a resize.
func (j *job) catchTerminalSignals() {
	if j.shardCtx != nil {
		return
	}
	j.sys.Notify(j.signals, syscall.SIGWINCH)
	if !j.sharesGroup() {
		j.sys.Notify(j.signals, syscall.SIGTSTP, syscall.SIGCONT)
	}
}

// sharesGroup reports whether the command is started in dlm's process group.
func (j *job) sharesGroup() bool { return j.witness != nil }

// mayHandOverTerminal reports whether the command gets the terminal before it asks
// for it. At the head of a pipeline it does not, because a pager may need it.
func (j *job) mayHandOverTerminal() bool {
	headsPipeline := unix.Getpgrp() == unix.Getpid() && supervise.WritesToPipe()
	return j.tty != nil && !j.sharesGroup() && !headsPipeline && supervise.IsForeground(0)
}

// preventEndlessSuspension lets forward undo a Ctrl-Z if no shell would. The kernel
// ignores it in such a group, unless a member has its parent outside, as the command has.
func (j *job) preventEndlessSuspension() {
	if j.sharesGroup() && !supervise.CanSuspend() {
		signal.Notify(j.signals, syscall.SIGTSTP)
	}
}

// interruptedAtTerminal reports whether the command's SIGINT may have been a Ctrl-C.
func (j *job) interruptedAtTerminal() bool {
	if j.sharesGroup() {
		if !j.sawCtrlC {
			_, j.sawCtrlC = j.witness.Saw(syscall.SIGINT)
		}
		return j.sawCtrlC
	}
	return j.inForeground()
}

// inForeground says whether the command's group has the terminal.
func (j *job) inForeground() bool { return j.tty != nil && j.tty.Foreground() == j.proc.Group() }

// restoreTerminal takes the terminal back from the command.
func (j *job) restoreTerminal() {
	if j.inForeground() {
		_ = j.tty.SetForeground(unix.Getpgrp())
	}
}

// forward passes a signal on to the command.
func (j *job) forward(sig syscall.Signal) {
	if j.sharesGroup() {
		j.forwardInSharedGroup(sig)
		return
	}
	if sig == syscall.SIGCONT && !j.exited && j.mayHandOverTerminal() {
		// Resumed in the foreground, or brought there.
		_ = j.tty.SetForeground(j.proc.Group())
	}
	j.proc.Signal(sig)
}

// forwardInSharedGroup does not repeat a Ctrl-C, which the command has received
// itself. Many programs abort their cleanup at the second one.
func (j *job) forwardInSharedGroup(sig syscall.Signal) {
	if sig == syscall.SIGTSTP { // see preventEndlessSuspension
		_ = unix.Kill(0, unix.SIGCONT)
		return
	}
	if j.exited && j.sawCtrlC && sig == syscall.SIGINT { // the command's exit has used up the witness's report
		j.proc.SignalOutsideGroup(sig)
		return
	}
	at, seen := j.witness.Saw(sig)
	j.sawCtrlC = j.sawCtrlC || seen && sig == syscall.SIGINT
	if seen && at > j.proc.Began() {
		j.proc.SignalOutsideGroup(sig)
	} else {
		j.proc.Signal(sig)
	}
}

// suspended deals with a command that was stopped by a signal.
func (j *job) suspended(sig syscall.Signal) {
	if j.tty == nil {
		// Somebody has stopped it and will continue it. The lock stays held.
		return
	}
	if j.sharesGroup() {
		// If that was the terminal's doing, dlm was stopped too.
		if sig == syscall.SIGTSTP && !supervise.CanSuspend() {
			j.proc.Signal(syscall.SIGCONT)
		}
		return
	}
	wantsTTY := sig == syscall.SIGTTIN || sig == syscall.SIGTTOU
	switch front := j.tty.Foreground(); {
	case wantsTTY && front == unix.Getpgrp():
		// It wants the terminal, and we have it.
		_ = j.tty.SetForeground(j.proc.Group())
		j.proc.Signal(syscall.SIGCONT)
	case sig == syscall.SIGSTOP && front != j.proc.Group():
		// Not from the terminal.
	case supervise.CanSuspend():
		j.suspend()
	case wantsTTY:
		// Nobody can ever give it the terminal: as the kernel does with the
		// jobs of a shell that is gone, hang up.
		j.proc.Signal(syscall.SIGHUP)
		j.proc.Signal(syscall.SIGCONT)
	case sig == syscall.SIGTSTP:
		j.proc.Signal(syscall.SIGCONT) // there is no shell to resume it
	}
}

// suspend stops this process and its group, until the shell continues them.
func (j *job) suspend() {
	j.restoreTerminal()
	// Renew first. That gives the longest pause, and keeps dlm from being suspended
	// in the middle of a renewal, where it could block other users of the store.
	ctx, cancel := context.WithTimeout(context.Background(), connect.StoreTimeout)
	defer cancel()
	if j.holding().Extend(ctx, j.lock.TTL) == nil {
		j.reschedule()
	}
	_ = j.sys.Suspend()
}

// dieOfInterrupt ends this process as Ctrl-C ends one. If the command has a group
// of its own, only that has seen the signal; shells that run dlm in a loop or a
// script must see it too, or they would go on.
func (j *job) dieOfInterrupt() {
	signal.Reset(syscall.SIGINT)
	target := 0 // the whole group
	if j.sharesGroup() {
		target = unix.Getpid()
	}
	_ = unix.Kill(target, unix.SIGINT)
	// Another thread may be the one to die of it.
	time.Sleep(time.Second)
}
