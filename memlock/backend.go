package memlock

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// Backend is one client of a [Store]. It is safe for concurrent use.
type Backend struct {
	store    *Store
	window   time.Duration
	offset   int64       // Options.TokenOffset
	lifetime *task.Group // stopped by Close, under store.mu
}

var _ interface {
	driver.Backend
	driver.Notifier
	driver.Inspector
	driver.Forcer
	driver.Downgrader
	driver.MultiAcquirer
	driver.Resizer
} = (*Backend)(nil)

// New returns a backend on the store.
func New(store *Store, opts *Options) (*Backend, error) {
	if store == nil {
		return nil, fmt.Errorf("%w: store is nil", driver.ErrInvalid)
	}
	opts = cmp.Or(opts, &Options{})
	window, err := lockrules.LivenessWindow(opts.LivenessWindow, time.Millisecond)
	if err != nil {
		return nil, err
	}
	return &Backend{store: store, window: window, offset: opts.TokenOffset, lifetime: task.NewGroup()}, nil
}

// NewLockManager returns a manager over a new backend on the store.
func NewLockManager(store *Store, cfg *dlm.LockConfig, opts *Options) (*dlm.Manager, error) {
	b, err := New(store, opts)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(b, cfg)
}

// Properties implements [driver.Backend].
func (b *Backend) Properties() driver.Properties {
	return lockrules.Properties("memory", b.window, b.offset)
}

// Close implements [driver.Backend].
func (b *Backend) Close() error {
	b.store.mu.Lock()
	defer b.store.mu.Unlock()
	b.lifetime.Stop()
	return nil
}

// begin starts an atomic step. If it succeeds, the caller must call end.
func (b *Backend) begin(ctx context.Context) (*lockrules.Step, error) {
	if err := ctx.Err(); err != nil {
		return nil, storeerr.NotApplied(err)
	}
	s := b.store
	s.mu.Lock()
	if b.lifetime.Stopped() {
		s.mu.Unlock()
		return nil, driver.ErrClosed
	}
	s.step.Now = time.Since(s.epoch)
	s.table.Expire(s.step.Now)
	return &s.step, nil
}

func (b *Backend) end() { b.store.mu.Unlock() }
