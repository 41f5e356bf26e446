// Package proc identifies running processes and reads their state.
package proc

import (
	"errors"
	"syscall"
)

// ID identifies one process, even after the system has given its number to another.
type ID struct {
	Pid int
	// start is when the process began. It is 0 if the system does not tell.
	start uint64
}

// Find returns the ID of a running process. It reports false if there is none.
func Find(pid int) (ID, bool) {
	if pid <= 0 || int(int32(pid)) != pid { // kill(2) would take it for a group
		return ID{}, false
	}
	if stat, err := Read(pid); err == nil {
		return stat.ID, !stat.Ended
	}
	// The system has no /proc, or hides the processes of other users.
	return ID{Pid: pid}, !errors.Is(syscall.Kill(pid, 0), syscall.ESRCH)
}

// Running reports whether the process has not ended.
func (id ID) Running() bool {
	current, found := Find(id.Pid)
	return found && (current.start == id.start || current.start == 0 || id.start == 0)
}

// Stat is the state of a process.
type Stat struct {
	ID
	Parent, Group int
	// Ended is set for a process that only waits for its parent to reap it.
	Ended   bool
	ignored uint64 // bit n-1 stands for signal n
}

// Ignores reports whether the process ignores a signal below 32.
func (s Stat) Ignores(sig syscall.Signal) bool { return s.ignored&(1<<(sig-1)) != 0 }
