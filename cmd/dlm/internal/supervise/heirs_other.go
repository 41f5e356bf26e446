//go:build unix && !linux

package supervise

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// heirs are the processes that take the command's place if it ends after a signal to exit.
// Here they are its whole process group, and only after SIGTERM: background jobs often
// ignore the other signals, and cannot be told from the rest.
type heirs struct{ group int }

func (h *heirs) name(_, group int, sig syscall.Signal) {
	if sig == syscall.SIGTERM {
		h.group = group
	}
}

func (h *heirs) remain(t *tree) bool { return h.group > 0 && !t.gone(h.group, false) }

func (h *heirs) forward(_ *tree, sig syscall.Signal, _ int) { _ = unix.Kill(-h.group, sig) }
