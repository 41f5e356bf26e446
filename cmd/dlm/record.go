package main

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/history"
)

// recording writes the holds of this process to a journal. A nil recording does nothing.
type recording struct {
	recorder *history.Recorder
	journal  *journal
	say      func(format string, args ...any)
	warned   sync.Once
	closed   bool
}

// record returns a recording for the store's journal, or nil. It touches no file or server
// until there is something to record.
func (a *app) record(store *dlmurl.Store, say func(format string, args ...any)) *recording {
	j := a.journalFor(store)
	if j == nil {
		return nil
	}
	r := &recording{journal: j, say: say}
	r.recorder = history.NewRecorder(&history.Location{Open: j.open}, &history.Options{OnError: r.warn})
	return r
}

// journalWait bounds the last write to the journal. The caller of acquire or extend waits
// too, while nothing renews its lock.
func (a *app) journalWait() time.Duration {
	if a.handleTTL > 0 {
		return min(timeouts.Journal, a.handleTTL/10)
	}
	return timeouts.Journal
}

// Observer implements [runner.Recording].
func (r *recording) Observer() dlm.Observer {
	if r == nil {
		return nil
	}
	return r.recorder
}

// Amend implements [runner.Recording].
func (r *recording) Amend(h history.Hold) {
	if r != nil {
		r.recorder.Amend(h)
	}
}

// warn reports the first failure. The journal's name replaces the recorder's prefix.
func (r *recording) warn(err error) {
	cause := errors.Unwrap(err)
	if cause == nil || errors.Is(cause, errJournalOff) || r.journal.doesNotFit(cause) {
		return
	}
	r.warned.Do(func() {
		r.say("warning: cannot record the history (%v): %s; locks are not affected", r.journal, display.PlainError(cause))
	})
}

// Close writes what is left, within the timeout. Close the manager first.
func (r *recording) Close(timeout time.Duration) {
	if r == nil || r.closed {
		return
	}
	r.closed = true
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	r.warn(r.recorder.Close(ctx))
	r.warned.Do(func() {}) // the recorder may outlive the command's standard error
}
