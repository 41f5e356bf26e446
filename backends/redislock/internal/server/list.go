package server

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/listing"
)

const (
	scanCount = 1000
	// maxInspections limits concurrent inspections, which lock requests queue behind.
	maxInspections = 256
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

type inspectFunc func(ctx context.Context, key string) (driver.KeyInfo, error)

// NewLister returns a lister that inspects the scanned keys concurrently.
func NewLister(scan func(ctx context.Context, prefix string) ([]string, error), inspect inspectFunc) *listing.Lister {
	return &listing.Lister{Scan: scan, Describe: inspect.describeAll, MaxKeys: maxInspections}
}

// describeAll leaves out free keys and records in an unknown format.
func (inspect inspectFunc) describeAll(ctx context.Context, keys []string, _ int) ([]driver.KeyInfo, error) {
	infos, errs := make([]driver.KeyInfo, len(keys)), make([]error, len(keys))
	var wg sync.WaitGroup
	for i, key := range keys {
		wg.Go(func() {
			if info, err := inspect(ctx, key); ProblemOf(err) != ProblemForeign {
				infos[i], errs[i] = info, err
			}
		})
	}
	wg.Wait()
	return slices.DeleteFunc(infos, func(info driver.KeyInfo) bool { return info.Limit == 0 }), cmp.Or(errs...)
}
