// Package interrupt defines the signals that ask dlm to exit.
package interrupt

import (
	"os"
	"os/signal"
	"slices"
	"syscall"
)

// Signals returns the signals that ask dlm to exit.
func Signals() []os.Signal {
	return []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT}
}

// Is reports whether sig is one of [Signals].
func Is(sig os.Signal) bool { return slices.Contains(Signals(), sig) }

// Heeded leaves out the signals that were ignored when the process was started,
// as by nohup, and so are to stay ignored.
func Heeded(signals ...os.Signal) []os.Signal {
	var list []os.Signal
	for _, sig := range signals {
		if !signal.Ignored(sig) {
			list = append(list, sig)
		}
	}
	return list
}
