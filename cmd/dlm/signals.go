package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"
)

// endings are the signals that end a command.
var endings = []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT}

// signalError says that a signal has ended a command.
type signalError struct{ sig syscall.Signal }

func (e signalError) Error() string { return e.sig.String() }

// heeded leaves out the signals that were ignored when the process was started,
// as by nohup, and so are to stay ignored.
func heeded(signals ...os.Signal) []os.Signal {
	var list []os.Signal
	for _, sig := range signals {
		if !signal.Ignored(sig) {
			list = append(list, sig)
		}
	}
	return list
}

// signalContext returns a context that ends with a signal, which is its cause.
func signalContext(parent context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(parent)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, heeded(endings...)...)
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
