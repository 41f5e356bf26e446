package main

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
)

// withHistory calls fn with a reader of the history and a context that a signal cancels.
func (a *app) withHistory(ctx context.Context, fn func(context.Context, history.Reader) error) error {
	store, err := a.store()
	if err != nil {
		return err
	}
	return interruptible(ctx, func(ctx context.Context) error { return a.withDaemonHistory(ctx, store, fn) })
}

func (a *app) withDaemonHistory(ctx context.Context, store *dlmurl.Store, fn func(context.Context, history.Reader) error) error {
	openCtx, cancel := context.WithTimeout(ctx, a.connectTimeout)
	defer cancel()
	backend, err := store.Open(openCtx)
	if err != nil {
		return unavailable(ctx, store, err)
	}
	defer backend.Close()
	reader, ok := driver.As[history.Reader](backend)
	if !ok {
		return usageError("%v keeps no history", store)
	}
	err = fn(ctx, timedReader{reader, a.connectTimeout})
	if errors.Is(err, errors.ErrUnsupported) {
		return usageError("%v: %s", store, plainError(err))
	}
	return storeError(ctx, store, err)
}

// timedReader bounds each query.
type timedReader struct {
	history.Reader
	timeout time.Duration
}

func (r timedReader) History(ctx context.Context, q history.Query) (history.Page, error) {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	return r.Reader.History(ctx, q)
}
