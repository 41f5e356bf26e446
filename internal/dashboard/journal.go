package dashboard

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/go-dlm/dlm/history"
)

const (
	// journalTimeout includes the wait for a turn. It is below the pages' own timeout.
	journalTimeout    = 10 * time.Second
	maxJournalQueries = 4 // at a time
	// resultLifetime is below the pages' interval of 5s, so a single tab gets fresh results.
	resultLifetime = 4 * time.Second
	maxResults     = 64
)

var errJournalTimeout = fmt.Errorf("no response within %v", journalTimeout)

// journalCache bounds the load on the journal. A client's equal queries share one
// result, also a failure. Clients share nothing, as the reader may tailor results to them.
type journalCache struct {
	reader history.Reader
	turns  *semaphore.Weighted

	mu      sync.Mutex
	entries map[string]*cacheEntry
}

type cacheEntry struct {
	used time.Time // guarded by the cache's mutex

	lock    *semaphore.Weighted // guards the rest, and is held during the query
	result  journalResult
	expires time.Time
}

// journalResult is immutable.
type journalResult struct {
	history.Page
	at  time.Time
	err error
}

func newJournalCache(reader history.Reader) *journalCache {
	return &journalCache{reader: reader, turns: semaphore.NewWeighted(maxJournalQueries), entries: make(map[string]*cacheEntry)}
}

// read runs the query under the request's context, so a search that the user has
// replaced gives up its turn.
func (c *journalCache) read(request context.Context, client string, q history.Query) journalResult {
	if c.reader == nil {
		return journalResult{err: errors.ErrUnsupported}
	}
	ctx, cancel := context.WithTimeout(request, journalTimeout)
	defer cancel()
	e := c.entry(fmt.Sprintf("%q %#v", client, q))
	if e.lock.Acquire(ctx, 1) != nil {
		return journalResult{err: errJournalTimeout}
	}
	defer e.lock.Release(1)
	if time.Now().Before(e.expires) {
		return e.result
	}
	if c.turns.Acquire(ctx, 1) != nil {
		return journalResult{err: errJournalTimeout}
	}
	defer c.turns.Release(1)

	result := journalResult{at: time.Now()}
	result.Page, result.err = c.reader.History(ctx, q)
	if result.err != nil && ctx.Err() != nil {
		result.err = errJournalTimeout
	}
	if request.Err() == nil {
		lifetime := resultLifetime
		if result.err == nil {
			lifetime = max(lifetime, restFactor*time.Since(result.at))
		}
		e.result, e.expires = result, time.Now().Add(lifetime)
	}
	return result
}

// entry evicts the least recently used entry if the cache is full.
func (c *journalCache) entry(id string) *cacheEntry {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.entries[id] == nil {
		if len(c.entries) >= maxResults {
			delete(c.entries, slices.MinFunc(slices.Collect(maps.Keys(c.entries)), func(a, b string) int {
				return c.entries[a].used.Compare(c.entries[b].used)
			}))
		}
		c.entries[id] = &cacheEntry{lock: semaphore.NewWeighted(1)}
	}
	c.entries[id].used = time.Now()
	return c.entries[id]
}
