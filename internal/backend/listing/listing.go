// Package listing pages through the locks of a store that cannot read a sorted range.
package listing

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
)

const (
	defaultListLimit = 1000
	// A scan that finds more than maxRescanned records is kept for the next page, for
	// cursorLifetime. Smaller ones are repeated, so that every page is current.
	maxRescanned   = 500
	cursorLifetime = 5 * time.Second
)

// Lister implements List. The first page scans all key names. Later pages reuse
// them, so they can miss keys that were first locked after the listing began.
type Lister struct {
	// Scan returns the keys that may be in use, in any order and possibly twice.
	Scan func(ctx context.Context, prefix string) ([]string, error)
	// Describe returns those of the keys that are in use. It may stop after limit of them.
	Describe func(ctx context.Context, keys []string, limit int) ([]driver.KeyInfo, error)
	// MaxKeys limits the keys of one Describe call.
	MaxKeys int

	mu      sync.Mutex
	cursors map[pageStart]*scanResult
}

type pageStart struct{ prefix, after string }

type scanResult struct {
	started time.Time
	keys    []string // sorted
}

// List implements [driver.Inspector].
func (l *Lister) List(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error) {
	if limit <= 0 {
		limit = defaultListLimit
	}
	scan, err := l.resumeOrScan(ctx, pageStart{prefix, after})
	if err != nil {
		return nil, err
	}
	first, _ := slices.BinarySearch(scan.keys, after+"\x00")
	var page []driver.KeyInfo
	for next := first; next < len(scan.keys) && len(page) < limit; {
		// Steps grow with the number of free keys, so a small limit also skips them in bulk.
		free := next - first - len(page)
		step := min(max(limit-len(page), free), l.MaxKeys, len(scan.keys)-next)
		infos, err := l.Describe(ctx, scan.keys[next:next+step], limit-len(page))
		if err != nil {
			return nil, err
		}
		page, next = append(page, infos...), next+step
	}
	if len(page) >= limit {
		page = page[:limit]
		l.saveCursor(pageStart{prefix, page[limit-1].Key}, scan)
	}
	return page, nil
}

func (l *Lister) resumeOrScan(ctx context.Context, start pageStart) (scanResult, error) {
	l.mu.Lock()
	saved := l.cursors[start]
	l.mu.Unlock()
	if saved != nil && len(saved.keys) > maxRescanned {
		return *saved, nil
	}
	started := time.Now()
	keys, err := l.Scan(ctx, start.prefix)
	slices.Sort(keys)
	return scanResult{started: started, keys: slices.Compact(keys)}, err
}

// saveCursor keeps the newer scan if two listings reach the same page, so that neither
// misses a lock that existed when it began.
func (l *Lister) saveCursor(start pageStart, scan scanResult) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if other := l.cursors[start]; other != nil && other.started.After(scan.started) {
		scan = *other
	}
	if l.cursors == nil {
		l.cursors = make(map[pageStart]*scanResult)
	}
	l.cursors[start] = &scan
	time.AfterFunc(cursorLifetime, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.cursors[start] == &scan {
			delete(l.cursors, start)
		}
	})
}
