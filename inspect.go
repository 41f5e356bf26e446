package dlm

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/go-dlm/dlm/driver"
)

// maxListings limits a manager's concurrent listings. One can cost the store as much as
// thousands of renewals, which would wait behind it.
const maxListings = 2

// maxReads limits the concurrent requests of readEach.
const maxReads = 16

// Snapshots of the store's records.
type (
	// LockInfo is a snapshot of one key's holders and waiters.
	LockInfo = driver.KeyInfo
	// HolderInfo describes a holder. Its Owner field is the holder's [Lock.Value].
	HolderInfo = driver.HolderInfo
	// WaiterInfo describes a waiter.
	WaiterInfo = driver.WaiterInfo
)

// GetLock returns the key's holders and waiters. For a free key, it returns a
// LockInfo without Holders. The result can be stale when it arrives, so do not
// use it in place of a lock.
func (m *Manager) GetLock(ctx context.Context, key string) (*LockInfo, error) {
	if err := checkKey(key); err != nil {
		return nil, m.wrap("get", key, err)
	}
	var info LockInfo
	err := m.read(ctx, "get", key, nil, func(ctx context.Context) (err error) {
		info, err = m.inspector.Inspect(ctx, key)
		return err
	})
	if err != nil {
		return nil, err
	}
	return &info, nil
}

// ListLocks returns the keys that start with prefix and have a holder or a waiter,
// in byte order. It returns at most limit keys, or 1,000 if limit is not positive.
// To get the next page, pass the last key of a page as after.
//
// A manager runs two listings at a time. Further calls wait for their turn.
func (m *Manager) ListLocks(ctx context.Context, prefix, after string, limit int) ([]LockInfo, error) {
	var list []LockInfo
	err := m.read(ctx, "list", prefix, m.listings, func(ctx context.Context) (err error) {
		list, err = m.inspector.List(ctx, prefix, after, limit)
		return err
	})
	return list, err
}

// read makes a call to the inspector. If slots is not nil, it first waits for room there.
func (m *Manager) read(ctx context.Context, op, key string, slots chan struct{}, call func(context.Context) error) error {
	if err := m.enter(ctx); err != nil {
		return m.wrap(op, key, err)
	}
	defer m.calls.Done()
	if m.inspector == nil {
		return m.wrap(op, key, unsupported("%s does not support inspection", m.props.Name))
	}
	if slots != nil {
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
		case <-ctx.Done():
			return m.wrap(op, key, fmt.Errorf("%w: the manager is busy with other listings: %w", ErrNotApplied, ctxErr(ctx)))
		case <-m.ctx.Done():
			return m.wrap(op, key, ErrClosed)
		}
	}
	return m.wrap(op, key, m.callStore(ctx, op, key, call))
}

// readEach calls read for the items, a few at a time. Once a call has returned false, it
// starts no more.
func readEach[T any](items []T, read func(T) bool) {
	var next atomic.Int64
	var stopped atomic.Bool
	var wg sync.WaitGroup
	for range min(maxReads, len(items)) {
		wg.Go(func() {
			for i := next.Add(1) - 1; i < int64(len(items)) && !stopped.Load(); i = next.Add(1) - 1 {
				if !read(items[i]) {
					stopped.Store(true)
				}
			}
		})
	}
	wg.Wait()
}
