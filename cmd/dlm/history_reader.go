package main

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
)

// withHistory calls fn with a reader of the history and a context that a signal cancels.
func (a *app) withHistory(ctx context.Context, fn func(context.Context, history.Reader) error) error {
	return interruptible(ctx, func(ctx context.Context) error {
		if j := a.namedJournal(); j != nil && !isOff(j.text) {
			return a.withJournal(ctx, j, fn)
		}
		store, err := a.store()
		if err != nil {
			return err
		}
		switch j := a.journalFor(store); {
		case j != nil:
			return a.withJournal(ctx, j, fn)
		case isDaemon(store):
			return a.withDaemonHistory(ctx, store, fn)
		case a.journalIsOff():
			return usageError("%s is off, so there is no journal to read", a.namedJournal().source)
		}
		return usageError("%v keeps no history; %s", store, journalAdvice)
	})
}

func isDaemon(store *dlmurl.Store) bool { return store.Name == "dlm" }

func (a *app) withJournal(ctx context.Context, j *journal, fn func(context.Context, history.Reader) error) error {
	if err := a.checkConnectTimeout(); err != nil {
		return err
	}
	if _, err := j.locate(); errors.Is(err, dlmurl.ErrFile) {
		return exitWith(exitStore, "%s: %w", j.source, err)
	} else if err != nil {
		return usageError("%s: %w", j.source, err)
	}
	err := fn(ctx, a.storeHistory(j, a.store))
	if err == nil || errors.As(err, new(*exitError)) {
		return err
	}
	return exitWith(exitStore, "cannot read the history (%v): %s", j, display.PlainError(err))
}

// History implements [history.Reader]. It creates nothing.
func (j *journal) History(ctx context.Context, q history.Query) (history.Page, error) {
	reader, err := j.open(ctx, history.ReadOnly)
	if errors.Is(err, history.ErrNoJournal) && j.lockFile != "" { // a named journal may be misspelled
		return history.Page{Gaps: []history.Gap{{Kind: history.GapBefore, To: time.Now()}}}, q.Validate()
	}
	if err != nil {
		return history.Page{}, err
	}
	defer reader.Close()
	return reader.History(ctx, q)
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
		return exitWith(exitInternal, "the client of %v cannot read the history", store)
	}
	err = fn(ctx, timedReader{reader, a.connectTimeout})
	if errors.Is(err, errors.ErrUnsupported) {
		return usageError("%v: %s", store, strings.TrimPrefix(display.PlainError(err), errors.ErrUnsupported.Error()+": "))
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
