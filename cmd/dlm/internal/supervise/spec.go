//go:build unix

package supervise

import (
	"syscall"
	"time"

	"github.com/go-dlm/dlm/cmd/dlm/internal/stop"
)

// Spec is what to run.
type Spec struct {
	// Path is the file to execute; see [LookPath].
	Path string
	// Args are the arguments, the name of the command first.
	Args []string
	// Env is the environment. The command inherits everything else: working
	// directory, standard input and outputs, and all descriptors of the
	// caller that are not marked close-on-exec.
	Env []string
	// Schedule is the first schedule.
	Schedule stop.Schedule
	// Leftover is how long processes that the command has left behind live on
	// after their SIGTERM.
	Leftover time.Duration
	// LeaveRunning ends the run when the command exits by itself, and leaves its descendants
	// alone. They are still stopped if the command was asked to stop, or died of a signal.
	LeaveRunning bool
	// Foreground makes the command's process group the foreground group of
	// the controlling terminal.
	Foreground bool
	// JoinGroup starts the command in the caller's process group instead of a new
	// one. It needs [CanJoinGroup], and excludes Foreground.
	JoinGroup bool
}

// EventKind is the kind of an [Event].
type EventKind uint8

// What happens to a command.
const (
	// Stopped: the command was stopped by Signal.
	Stopped EventKind = iota + 1
	// Terminating: the command was sent SIGTERM because of the schedule.
	Terminating
	// Exited: the command has ended with Status. Its descendants may live on.
	Exited
	// Leftovers: processes that the command left behind were sent SIGTERM.
	Leftovers
	// Stuck: process Pid could not be killed, because of Err.
	Stuck
	// ShimDied: the shim is dead, and all processes are being killed.
	ShimDied
	// Done: no process is left. It is the last event.
	Done
)

// Event reports a change in the state of a command.
type Event struct {
	Kind   EventKind
	Signal syscall.Signal
	Status syscall.WaitStatus
	Pid    int
	Err    error
}
