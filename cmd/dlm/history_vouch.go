package main

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
)

// storeHistory reads a journal as the history of one store.
//
// A journal does not name its store, so it may be complete only for another one. A page
// therefore counts as complete only if the store is a daemon that confirms it.
type storeHistory struct {
	journal history.Reader
	store   func() (*dlmurl.Store, error)
	// patience limits the wait for the daemon. It is short, because a journal is often read while that is down.
	patience time.Duration
}

// storeHistory calls store only when it needs it, because a journal can be read without one.
func (a *app) storeHistory(j *journal, store func() (*dlmurl.Store, error)) storeHistory {
	return storeHistory{timedReader{j, a.connectTimeout}, sync.OnceValues(store), a.connectTimeout / 3}
}

func (s storeHistory) History(ctx context.Context, q history.Query) (history.Page, error) {
	page, err := s.journal.History(ctx, q)
	if err != nil || !page.Complete {
		return page, err
	}
	own := s.askDaemon(ctx, q)
	missing := slices.ContainsFunc(own.Holds, func(h history.Hold) bool { return !hasHold(page, h) })
	page.Complete = own.Complete && !missing
	if len(page.Gaps) == 0 {
		page.Gaps = own.Gaps
	}
	return page, nil
}

// askDaemon returns the daemon's own page. It is empty and incomplete if there is none.
func (s storeHistory) askDaemon(ctx context.Context, q history.Query) history.Page {
	store, err := s.store()
	if err != nil || !isDaemon(store) {
		return history.Page{}
	}
	ctx, cancel := context.WithTimeout(ctx, s.patience)
	defer cancel()
	backend, err := store.Open(ctx)
	if err != nil {
		return history.Page{}
	}
	defer backend.Close()
	reader, ok := driver.As[history.Reader](backend)
	if !ok {
		return history.Page{}
	}
	page, err := reader.History(ctx, q)
	if err != nil {
		return history.Page{}
	}
	return page
}

// hasHold compares no tokens, because the daemon's include the URL's token_offset. The daemon
// also omits the caller's own name from an owner.
func hasHold(page history.Page, h history.Hold) bool {
	return slices.ContainsFunc(page.Holds, func(other history.Hold) bool {
		return other.Key == h.Key && strings.HasPrefix(other.Owner, h.Owner)
	})
}
