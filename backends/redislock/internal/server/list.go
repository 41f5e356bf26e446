package server

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/driver"
)

const (
	defaultListLimit = 1000
	scanCount        = 1000
	// maxInspections limits concurrent inspections, which lock requests queue behind.
	maxInspections = 256
	// A scan that finds more than maxRescanned records is kept for the next page, for
	// cursorLifetime. Smaller ones are repeated, so that every page is current.
	maxRescanned   = 500
	cursorLifetime = 5 * time.Second
)

// Scan returns the keys with a prefix that have a record, in any order and possibly twice.
func (c *Conn) Scan(ctx context.Context, prefix string) ([]string, error) {
	if c.Cluster == nil {
		return c.scanNode(ctx, c.client, prefix, nil)
	}
	nodes, err := c.Primaries(ctx)
	if err != nil {
		return nil, Classify(err)
	}
	var keys []string
	for _, node := range nodes {
		if keys, err = c.scanNode(ctx, node, prefix, keys); err != nil {
			return nil, err
		}
	}
	return keys, nil
}

// scanNode appends one server's keys.
func (c *Conn) scanNode(ctx context.Context, node redis.Cmdable, prefix string, keys []string) ([]string, error) {
	found, err := await(ctx, func() ([]string, error) {
		names := node.Scan(ctx, 0, recordPattern(c.Prefix, prefix), scanCount).Iterator()
		for names.Next(ctx) {
			if key, ok := lockKey(c.Prefix, names.Val()); ok && strings.HasPrefix(key, prefix) {
				keys = append(keys, key)
			}
		}
		return keys, names.Err()
	})
	if err != nil {
		return nil, Classify(err)
	}
	return found, nil
}

// Lister implements List. SCAN has no order, so a page needs a scan of the whole
// database. The pages that follow reuse its names, and inspect them when they are due.
type Lister struct {
	Scan    func(ctx context.Context, prefix string) ([]string, error)
	Inspect func(ctx context.Context, key string) (driver.KeyInfo, error)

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
		step := min(max(limit-len(page), free), maxInspections, len(scan.keys)-next)
		infos, err := l.inspectAll(ctx, scan.keys[next:next+step])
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

// inspectAll leaves out free keys and records in an unknown format.
func (l *Lister) inspectAll(ctx context.Context, keys []string) ([]driver.KeyInfo, error) {
	infos, errs := make([]driver.KeyInfo, len(keys)), make([]error, len(keys))
	var wg sync.WaitGroup
	for i, key := range keys {
		wg.Go(func() {
			if info, err := l.Inspect(ctx, key); ProblemOf(err) != ProblemForeign {
				infos[i], errs[i] = info, err
			}
		})
	}
	wg.Wait()
	return slices.DeleteFunc(infos, func(info driver.KeyInfo) bool { return info.Limit == 0 }), cmp.Or(errs...)
}
