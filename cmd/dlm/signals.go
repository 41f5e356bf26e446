package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"github.com/go-dlm/dlm/cmd/dlm/internal/interrupt"
)

// signalError says that a signal has ended a command.
type signalError struct{ sig syscall.Signal }

func (e signalError) Error() string { return e.sig.String() }

// signalContext returns a context that ends with a signal, which is its cause.
func signalContext(parent context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(parent)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, interrupt.Heeded(interrupt.Signals()...)...)
	go func() {
		select {
		case sig := <-signals:
			cancel(signalError{sig.(syscall.Signal)})
		case <-ctx.Done():
		}
	}()
	return ctx, func() {
		signal.Stop(signals)
		cancel(nil)
	}
}
