package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	defaultConnectTimeout = 5 * time.Second
	failoverAllowance     = 20 * time.Second
	minConnectTimeout     = time.Millisecond
	maxConnectTimeout     = 24 * time.Hour
)

// closeManager closes a manager and releases its locks. It returns after the
// timeout even if the store hangs.
func closeManager(m *dlm.Manager, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	go func() {
		defer cancel()
		_ = m.Close(ctx)
	}()
	<-ctx.Done()
}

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
		defer recording.close(a.journalWait())
		m, err := dlm.NewManager(backend, &dlm.LockConfig{CallTimeout: a.connectTimeout, Observer: recording.observer()})
		if err != nil {
			return classify(err)
		}
		defer closeManager(m, timeouts.Close)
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
	if err == nil || errors.As(err, new(*exitError)) || codeOf(err) != exitStore {
		return classify(err)
	}
	return unavailable(ctx, store, err)
}

// unavailable reports that the store cannot be used.
func unavailable(ctx context.Context, store *dlmurl.Store, err error) error {
	return exitWith(exitStore, "cannot use %v: %s", store, explain(ctx, store, err))
}

// noResponseError reports that --connect-timeout has passed.
type noResponseError struct{ after time.Duration }

func (e noResponseError) Error() string {
	return fmt.Sprintf("timed out after %v (--connect-timeout)", e.after)
}

// describe adds the address and the cause. lastErr is the last failed request,
// or nil.
func (e noResponseError) describe(ctx context.Context, store *dlmurl.Store, lastErr error) string {
	return fmt.Sprintf("%v %v: %s", store, e, explain(ctx, store, lastErr))
}

// connectTimer calls expired when --connect-timeout has passed, unless stop is
// called first. Clients try their servers in turn, so the default is extended
// while one of several servers accepts connections.
func (a *app) connectTimer(ctx context.Context, store *dlmurl.Store, expired func(error)) (stop func()) {
	return a.patientConnectTimer(ctx, store, func() bool { return true }, expired)
}

// patientConnectTimer also extends the default for a store that is slow but responds; see
// awaitSilence for failing.
func (a *app) patientConnectTimer(ctx context.Context, store *dlmurl.Store, failing func() bool, expired func(error)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		limit := a.connectTimeout
		if a.globals.Changed("connect-timeout") {
			_ = task.Sleep(ctx, limit) // ctx is checked below
		} else {
			limit = a.awaitSilence(ctx, limit, failing)
			if ctx.Err() == nil && len(store.Addrs) > 1 && len(probeAll(ctx, store)) < len(store.Addrs) {
				limit += a.awaitSilence(ctx, failoverAllowance, failing)
			}
			limit = limit.Truncate(time.Second)
		}
		if ctx.Err() == nil {
			expired(noResponseError{limit})
		}
	}()
	return cancel
}
