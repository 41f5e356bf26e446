package raftlock

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/raftlock/internal/link"
	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// Backend is a client of the cluster that works through one [Node]. It is safe
// for concurrent use. Concurrent calls share log entries.
type Backend struct {
	node   *Node
	window time.Duration
	offset int64           // Options.TokenOffset
	open   context.Context // its cause is driver.ErrClosed after Close
	close  context.CancelCauseFunc
}

var _ interface {
	driver.Backend
	driver.Notifier
	driver.Inspector
	driver.Forcer
	driver.Downgrader
	driver.MultiAcquirer
	driver.Resizer
	driver.Checker
} = (*Backend)(nil)

// New returns a backend on the node. A node can have any number of them.
func New(node *Node, opts *Options) (*Backend, error) {
	if node == nil {
		return nil, fmt.Errorf("%w: node is nil", driver.ErrInvalid)
	}
	opts = cmp.Or(opts, &Options{})
	window, err := lockrules.LivenessWindow(opts.LivenessWindow, time.Millisecond)
	if err != nil {
		return nil, err
	}
	b := &Backend{node: node, window: window, offset: opts.TokenOffset}
	b.open, b.close = context.WithCancelCause(context.Background())
	return b, nil
}

// NewLockManager returns a manager over a new backend on the node. Closing the
// manager leaves the node running. A nil cfg or nil opts mean the defaults.
func NewLockManager(node *Node, cfg *dlm.LockConfig, opts *Options) (*dlm.Manager, error) {
	b, err := New(node, opts)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(b, cfg)
}

// Properties implements [driver.Backend].
func (b *Backend) Properties() driver.Properties {
	return lockrules.Properties("raft", b.window, b.offset)
}

// Close implements [driver.Backend]. It leaves the node running.
func (b *Backend) Close() error {
	b.close(driver.ErrClosed)
	return nil
}

func (b *Backend) apply(ctx context.Context, op state.Op) state.Result {
	return b.applyAll(ctx, []state.Op{op})[0]
}

func (b *Backend) applyAll(ctx context.Context, ops []state.Op) []state.Result {
	if err := context.Cause(b.open); err != nil {
		return slices.Repeat([]state.Result{{Err: err}}, len(ops))
	}
	return b.node.applyAll(ctx, ops)
}

func (b *Backend) forward(ctx context.Context, req link.Request) (*link.Response, error) {
	if err := context.Cause(b.open); err != nil {
		return nil, err
	}
	return b.node.forward(ctx, req)
}

func leaseOp(kind state.Kind, l driver.Lease) state.Op {
	return state.Op{Kind: kind, Request: driver.Request{Key: l.Key, Owner: l.Owner, TTL: l.TTL}, Token: l.Token}
}
