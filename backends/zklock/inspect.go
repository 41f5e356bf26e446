package zklock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/tickets"
)

const (
	defaultListLimit = 1000
	// maxClockAge is how long a reading of the leader's clock is used.
	maxClockAge = time.Minute
)

// Inspect implements [driver.Inspector]. Holders last as long as their sessions,
// so their TTL and Remaining are zero. Held and Waiting use the leader's clock,
// and are zero if it cannot be read.
func (b *Backend) Inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	if err := b.enterGate(ctx); err != nil {
		return driver.KeyInfo{}, err
	}
	defer b.gate.Leave()
	return onSession(ctx, b, nil, func(s *session) (driver.KeyInfo, error) {
		if err := s.sync(); err != nil {
			return driver.KeyInfo{}, err
		}
		s.refreshClock()
		return s.inspect(ctx, key)
	})
}

func (s *session) inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	entries, err := s.readEntries(ctx, key)
	if err != nil {
		return driver.KeyInfo{}, err
	}
	return tickets.Describe(key, entries, s.b.describe), nil
}

func (s *session) readEntries(ctx context.Context, key string) ([]entry, error) {
	q, err := s.listQueue(ctx, key)
	if err != nil {
		return nil, err
	}
	return s.statAll(ctx, key, q.nodes)
}

func (b *Backend) describe(e entry) driver.HolderInfo {
	info := driver.HolderInfo{Owner: e.owner, Token: e.stat.Czxid, Mode: e.Mode}
	if c := b.clock.Load(); c != nil {
		info.Held = max(0, c.leader.Sub(time.UnixMilli(e.stat.Ctime))+time.Since(c.local))
	}
	return info
}

// clockSample is one instant on the leader's clock and on ours.
type clockSample struct{ leader, local time.Time }

// observeClock records the timestamp of a write that has just been acknowledged.
func (b *Backend) observeClock(stat *zk.Stat, sent time.Time) {
	b.clock.Store(&clockSample{time.UnixMilli(stat.Mtime), sent.Add(time.Since(sent) / 2)})
}

// refreshClock writes to an ephemeral node if there is no recent clock sample.
func (s *session) refreshClock() {
	if c := s.b.clock.Load(); c != nil && time.Since(c.local) < maxClockAge {
		return
	}
	path := fmt.Sprintf("%s/!clock-%016x", s.b.root, uint64(s.id))
	if _, err := s.conn.Create(path, nil, zk.FlagEphemeral, s.b.opts.ACL); err != nil && !errors.Is(err, zk.ErrNodeExists) {
		return
	}
	sent := time.Now()
	if stat, err := s.conn.Set(path, nil, anyVersion); err == nil {
		s.b.observeClock(stat, sent)
	}
}

// List implements [driver.Inspector]. It reads the names of all keys, unless no
// key has been added since the previous page.
func (b *Backend) List(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error) {
	if limit <= 0 {
		limit = defaultListLimit
	}
	return onSession(ctx, b, nil, func(s *session) ([]driver.KeyInfo, error) {
		if err := s.sync(); err != nil {
			return nil, err
		}
		s.refreshClock()
		keys, err := s.sortedKeys()
		if err != nil {
			return nil, err
		}
		first, _ := slices.BinarySearch(keys, max(prefix, after+"\x00"))
		end, _ := slices.BinarySearch(keys[first:], prefix+"\xff") // UTF-8 never contains this byte
		return s.inspectPage(ctx, keys[first:][:end], limit)
	})
}

// inspectPage describes the first limit keys that have nodes.
func (s *session) inspectPage(ctx context.Context, keys []string, limit int) (page []driver.KeyInfo, _ error) {
	// Full chunks keep a small limit from skipping empty parents one at a time.
	for chunk := range slices.Chunk(keys, max(limit, maxPipelined)) {
		infos := make([]driver.KeyInfo, len(chunk))
		err := pipeline(ctx, len(chunk), func(i int) (err error) {
			infos[i], err = s.inspect(ctx, chunk[i])
			return err
		})
		if err != nil {
			return nil, err
		}
		page = append(page, slices.DeleteFunc(infos, func(info driver.KeyInfo) bool { return info.Limit == 0 })...)
		if len(page) >= limit {
			return page[:limit], nil
		}
	}
	s.keyIndex.Store(nil) // this is the last page
	return page, nil
}

// keyIndex keeps the root's sorted keys between pages, because ZooKeeper can only
// list all children at once.
type keyIndex struct {
	generation
	keys []string
}

// sortedKeys returns all keys that have a parent, and possibly some that had one.
func (s *session) sortedKeys() ([]string, error) {
	if index := s.keyIndex.Load(); index != nil {
		stat, err := s.stat(s.b.root)
		if stat == nil {
			return nil, err
		}
		// An index of mostly deleted keys costs more than it saves.
		if index.matches(stat) && int(stat.NumChildren) > len(index.keys)/2 {
			return index.keys, nil
		}
	}
	keys, stat, err := s.listKeys()
	if stat == nil {
		return nil, err
	}
	slices.Sort(keys)
	s.keyIndex.Store(&keyIndex{generationOf(stat), keys})
	return keys, nil
}

// listKeys returns the keys that have a parent, and the root's stat if there is a root.
func (s *session) listKeys() (keys []string, _ *zk.Stat, _ error) {
	names, stat, err := s.conn.Children(s.b.root)
	if err != nil {
		return nil, nil, classify(ignoreNoNode(err), s.b.root)
	}
	for _, name := range names {
		if key, ok := keyCodec.Unescape(name); ok {
			keys = append(keys, key)
		}
	}
	return keys, stat, nil
}
