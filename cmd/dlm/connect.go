package main

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
	"github.com/go-dlm/dlm/dlmurl"
)

const (
	defaultConnectTimeout = 5 * time.Second
	minConnectTimeout     = time.Millisecond
	maxConnectTimeout     = 24 * time.Hour
)

// withManager calls fn with a manager on the selected store and a context that
// a signal cancels.
func (a *app) withManager(ctx context.Context, fn func(context.Context, *dlm.Manager) error) error {
	store, err := a.store()
	if err != nil {
		return err
	}
	return a.withManagerOn(ctx, store, fn)
}

func (a *app) withManagerOn(ctx context.Context, store *dlmurl.Store, fn func(context.Context, *dlm.Manager) error) error {
	return interruptible(ctx, func(ctx context.Context) error {
		openCtx, cancel := context.WithTimeout(ctx, a.connectTimeout)
		defer cancel()
		backend, err := store.Open(openCtx)
		if err != nil {
			return unavailable(ctx, store, err)
		}
		recording := a.record(store, a.say)
		defer recording.Close(a.journalWait())
		m, err := dlm.NewManager(backend, &dlm.LockConfig{CallTimeout: a.connectTimeout, Observer: recording.Observer()})
		if err != nil {
			return classify(err)
		}
		defer connect.CloseManager(m, timeouts.Close)
		return storeError(ctx, store, fn(ctx, m))
	})
}

// interruptible calls fn with a context that a signal cancels. After a signal,
// the exit code is that of the signal.
func interruptible(ctx context.Context, fn func(context.Context) error) error {
	ctx, stop := signalContext(ctx)
	defer stop()
	err := fn(ctx)
	if cause := context.Cause(ctx); errors.As(cause, new(signalError)) {
		return &exitError{code: codeOf(cause)}
	}
	return err
}

// storeError is classify, with the address and cause for a failure of the store.
func storeError(ctx context.Context, store *dlmurl.Store, err error) error {
	if errors.As(err, new(*exitError)) || errors.As(err, new(signalError)) {
		return classify(err)
	}
	return exitFor(connect.StoreError(ctx, store, err))
}

// unavailable reports that the store cannot be used.
func unavailable(ctx context.Context, store *dlmurl.Store, err error) error {
	return exitFor(connect.Unavailable(ctx, store, err))
}

// connectLimit returns --connect-timeout.
func (a *app) connectLimit() connect.Timeout {
	return connect.Timeout{Limit: a.connectTimeout, Explicit: a.globals.Changed("connect-timeout")}
}

// connectTimer calls expired when --connect-timeout has passed, unless stop is called first.
func (a *app) connectTimer(ctx context.Context, store *dlmurl.Store, expired func(error)) (stop func()) {
	return a.connectLimit().Start(ctx, store, connect.Progress{}, expired)
}
