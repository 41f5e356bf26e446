package supervise

import (
	"os"
	"slices"
	"syscall"

	"github.com/go-dlm/dlm/cmd/dlm/internal/proc"
)

// heirs are the processes that take the command's place if it ends after a signal to exit.
// A shell dies of that signal at once, while the tool that it started still saves its state.
type heirs struct {
	processes []proc.ID
	signal    syscall.Signal
	groups    []int // the process groups that have received it
}

// name records the heirs before sig is sent to the command's group. They are the members of
// that group, and the processes that descend from the command without a gap, unlike a daemon.
// command is 0 once it has been reaped.
func (h *heirs) name(command, group int, sig syscall.Signal) {
	h.signal = sig
	if len(h.groups) == 0 {
		h.groups = []int{group}
	}
	family := map[int]bool{command: true}
	for _, m := range descendants() {
		stat, err := proc.Read(m.pid)
		if err != nil || !family[m.parent] && stat.Group != group && m.pid != command {
			continue
		}
		family[m.pid] = true
		// A shell makes its background jobs ignore SIGINT. Nothing would end one that ignores sig too.
		unaffected := stat.Ignores(syscall.SIGINT) && stat.Ignores(sig)
		if !unaffected && !slices.Contains(h.processes, stat.ID) {
			h.processes = append(h.processes, stat.ID)
		}
	}
}

// remain reports whether an heir still runs. One that has a group of its own, as under
// timeout(1), has missed the signal, and gets it once its parent is gone.
func (h *heirs) remain(t *tree) bool {
	h.processes = slices.DeleteFunc(h.processes, func(id proc.ID) bool { return !id.Running() })
	for _, id := range h.processes {
		stat, err := proc.Read(id.Pid)
		if err == nil && stat.Parent == os.Getpid() && !slices.Contains(h.groups, stat.Group) {
			h.groups = append(h.groups, stat.Group)
			t.signalInGroup(stat.Group, h.signal)
		}
	}
	return len(h.processes) > 0
}

// forward sends a further signal to the heirs' groups, except to one that has received it.
func (h *heirs) forward(t *tree, sig syscall.Signal, except int) {
	for _, group := range h.groups {
		if group != except {
			t.signalInGroup(group, sig)
		}
	}
}
