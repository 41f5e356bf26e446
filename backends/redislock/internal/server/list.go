package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/listing"
	"github.com/go-dlm/dlm/internal/backend/serverclock"
	"github.com/go-dlm/dlm/internal/redisclient"
)

const (
	scanCount = 1000
	// maxInspections limits concurrent inspections, which lock requests queue behind.
	maxInspections = 256
)

var (
	scanScript    = NewScript(lua, "scan")
	witnessScript = NewScript(lua, "witness")

	errPartialScan = fmt.Errorf("redislock: locks cannot be listed, because a proxy spreads them over several servers "+
		"and does not scan all of them: %w", errors.ErrUnsupported)
)

// Scan returns the keys with a prefix that may be in use, in any order and possibly twice.
func (c *Conn) Scan(ctx context.Context, prefix string) (keys []string, _ error) {
	defer c.watchStall()()
	scan := c.scanAddress
	if c.Cluster != nil {
		scan = c.scanCluster
	}
	names, err := scan(ctx, recordPattern(c.Prefix, prefix))
	for _, name := range names {
		if key, ok := lockKey(c.Prefix, name); ok && strings.HasPrefix(key, prefix) {
			keys = append(keys, key)
		}
	}
	return keys, err
}

func (c *Conn) scanCluster(ctx context.Context, pattern string) ([]string, error) {
	nodes, err := c.Primaries(ctx)
	if err != nil {
		return nil, Classify(err)
	}
	names, errs := make([][]string, len(nodes)), make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, node := range nodes {
		wg.Go(func() { names[i], errs[i] = c.scanInUse(ctx, node, c.clockOf(target{node: node}), pattern) })
	}
	wg.Wait()
	return slices.Concat(names...), cmp.Or(errs...)
}

func (c *Conn) scanAddress(ctx context.Context, pattern string) ([]string, error) {
	t, err := c.Topology(ctx)
	if err != nil {
		return nil, err
	}
	if t.Layout != redisclient.Sharded {
		return c.scanInUse(ctx, c.client, &c.clock, pattern, c.Prefix+"{"+ProbeTag+"}")
	}
	if err := c.checkScanFinds(ctx, t.Keys); err != nil {
		return nil, err
	}
	return scanAll(ctx, c.client, pattern)
}

// checkScanFinds creates keys on different servers, and fails unless SCAN returns them all.
func (c *Conn) checkScanFinds(ctx context.Context, keys []string) error {
	for _, key := range keys {
		if _, err := c.Do(ctx, Call{Script: witnessScript, Keys: []string{key}}); err != nil {
			return err
		}
	}
	found, err := scanAll(ctx, c.client, EscapeGlob(c.Prefix+"{"+ProbeTag+":")+"*}")
	if _, refused := ErrorText(err); err != nil && !refused {
		return err
	}
	if slices.ContainsFunc(keys, func(key string) bool { return !slices.Contains(found, key) }) {
		return errPartialScan
	}
	return nil
}

// scanInUse returns the matching names on one server, without most free records. A proxy
// needs a key to route the script.
func (c *Conn) scanInUse(ctx context.Context, node sender, clock *serverclock.Clock, pattern string, routingKey ...string) ([]string, error) {
	names, err := await(ctx, func() (names []string, _ error) {
		for cursor := "0"; ; {
			value, err := c.database.send(ctx, node, func(to sender) *redis.Cmd {
				source, _ := scanScript.text()
				return to.Eval(ctx, source, routingKey, cursor, pattern, clock.Bound().String())
			})
			if err != nil {
				return nil, err
			}
			value, _, _ = splitTime(value)
			reply := NewReply(value)
			cursor = reply.Text()
			for page := reply.List(); page.Len() > 0; {
				names = append(names, page.Text())
			}
			if cursor == "0" || reply.Err() != nil {
				return names, reply.Err()
			}
		}
	})
	if _, refused := ErrorText(err); refused {
		return scanAll(ctx, node, pattern) // some servers do not let scripts scan
	}
	if err != nil {
		return nil, Classify(err)
	}
	return names, nil
}

// scanAll returns all matching names.
func scanAll(ctx context.Context, node redis.Cmdable, pattern string) ([]string, error) {
	names, err := await(ctx, func() (names []string, _ error) {
		scan := node.Scan(ctx, 0, pattern, scanCount).Iterator()
		for scan.Next(ctx) {
			names = append(names, scan.Val())
		}
		return names, scan.Err()
	})
	if err != nil {
		return nil, Classify(err)
	}
	return names, nil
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
