//go:build unix

// Package signaltest prepares a test binary that sends signals to its children.
package signaltest

import (
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
)

// ResetForChildren makes child processes start with the default action for every
// signal. Call it in TestMain.
//
// A child inherits ignored signals: SIGHUP under nohup, SIGINT in a background job of a
// script, and the job control signals in a command substitution. It does not inherit
// handlers, so this process catches and discards those signals instead. The Go runtime
// already catches all others.
func ResetForChildren() {
	ignored := ignoredMask()
	for _, sig := range []syscall.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGTSTP, syscall.SIGTTIN, syscall.SIGTTOU} {
		if signal.Ignored(sig) || ignored&(1<<(sig-1)) != 0 {
			signal.Notify(make(chan os.Signal, 1), sig)
		}
	}
}

// ignoredMask returns the ignored signals on Linux, and 0 elsewhere. [signal.Ignored]
// does not report inherited job control signals.
func ignoredMask() uint64 {
	status, _ := os.ReadFile("/proc/self/status")
	_, line, _ := strings.Cut(string(status), "SigIgn:\t")
	line, _, _ = strings.Cut(line, "\n")
	mask, _ := strconv.ParseUint(line, 16, 64)
	return mask
}
