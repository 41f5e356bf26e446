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
)

const (
	renewalsPerCall = 1024
	keysPerPage     = 1000
)

// Options configures a [Backend]. Nil means the defaults.
type Options struct {
	// LivenessWindow bounds how long a dead waiter can delay those behind it. It
	// must be between 1ms and 1h, and defaults to 10s.
	LivenessWindow time.Duration
}

// Backend is a client of the cluster that works through one [Node]. It is safe
// for concurrent use. Concurrent calls share log entries.
type Backend struct {
	node   *Node
	window time.Duration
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
	b := &Backend{node: node, window: cmp.Or(cmp.Or(opts, &Options{}).LivenessWindow, 10*time.Second)}
	switch {
	case node == nil:
		return nil, fmt.Errorf("%w: node is nil", driver.ErrInvalid)
	case b.window < time.Millisecond || b.window > time.Hour:
		return nil, fmt.Errorf("%w: Options.LivenessWindow is %v, must be between 1ms and 1h", driver.ErrInvalid, b.window)
	}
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
	return driver.Properties{
		Name: "raft", Tokens: driver.TokensStrict, LivenessWindow: b.window,
		FairQueue: true, SharedMode: true, Permits: true, Deadlocks: true,
		Downgrade: true, MultiAcquire: true, Resize: true,
	}
}

// Close implements [driver.Backend]. It leaves the node running.
func (b *Backend) Close() error {
	b.close(driver.ErrClosed)
	return nil
}

func (b *Backend) apply(ctx context.Context, op state.Op) state.Result {
	if err := context.Cause(b.open); err != nil {
		return state.Result{Err: err}
	}
	return b.node.apply(ctx, op)
}

func (b *Backend) forward(ctx context.Context, req link.Request) (*link.Response, error) {
	if err := context.Cause(b.open); err != nil {
		return nil, err
	}
	return b.node.forward(ctx, req)
}

func (b *Backend) acquire(ctx context.Context, op state.Op) ([]driver.Lease, error) {
	op.TicketLife = b.window / 4 * 3
	result := b.apply(ctx, op)
	if want := max(len(op.Requests), 1); result.Err == nil && len(result.Leases) != want {
		return nil, fmt.Errorf("raftlock: the leader sent %d leases for %d keys", len(result.Leases), want)
	}
	return result.Leases, result.Err
}

func onlyLease(leases []driver.Lease, err error) (driver.Lease, error) {
	if err != nil {
		return driver.Lease{}, err
	}
	return leases[0], nil
}

// Acquire implements [driver.Backend].
func (b *Backend) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	return onlyLease(b.acquire(ctx, state.Op{Kind: state.Acquire, Request: req}))
}

// Resize implements [driver.Resizer].
func (b *Backend) Resize(ctx context.Context, req driver.Request, from int) (driver.Lease, error) {
	return onlyLease(b.acquire(ctx, state.Op{Kind: state.Resize, Request: req, From: from}))
}

// AcquireAll implements [driver.MultiAcquirer].
func (b *Backend) AcquireAll(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error) {
	return b.acquire(ctx, state.Op{Kind: state.AcquireAll, Requests: reqs})
}

func leaseOp(kind state.Kind, l driver.Lease) state.Op {
	return state.Op{Kind: kind, Request: driver.Request{Key: l.Key, Owner: l.Owner, TTL: l.TTL}, Token: l.Token}
}

// Extend implements [driver.Backend].
func (b *Backend) Extend(ctx context.Context, batch []driver.Renewal) {
	for chunk := range slices.Chunk(batch, renewalsPerCall) {
		ops := make([]state.Op, 0, len(chunk))
		valid := make([]*driver.Renewal, 0, len(chunk))
		for i := range chunk {
			op := leaseOp(state.Extend, chunk[i].Lease)
			if chunk[i].Err = op.Validate(); chunk[i].Err == nil {
				ops, valid = append(ops, op), append(valid, &chunk[i])
			}
		}
		resp, err := b.forward(ctx, link.Request{Ops: ops})
		for i, r := range valid {
			if r.Err = err; err == nil {
				r.Lease.Age, r.Err = 0, resp.Results[i].Err
			}
		}
	}
}

// Release implements [driver.Backend].
func (b *Backend) Release(ctx context.Context, lease driver.Lease) error {
	return b.apply(ctx, leaseOp(state.Release, lease)).Err
}

// Downgrade implements [driver.Downgrader].
func (b *Backend) Downgrade(ctx context.Context, lease driver.Lease) error {
	return b.apply(ctx, leaseOp(state.Downgrade, lease)).Err
}

// ForceRelease implements [driver.Forcer]. It is not retried after a failover.
func (b *Backend) ForceRelease(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error) {
	result := b.apply(ctx, leaseOp(state.ForceRelease, driver.Lease{Key: key, Token: token}))
	return result.Removed, result.Err
}

func (b *Backend) query(ctx context.Context, q state.Query) ([]driver.KeyInfo, error) {
	// No key is longer than this, so the rest cannot change the result.
	const significant = dlm.MaxKeyLen + 1
	q.Prefix, q.After = q.Prefix[:min(len(q.Prefix), significant)], q.After[:min(len(q.After), significant)]
	resp, err := b.forward(ctx, link.Request{Query: &q})
	if err != nil {
		return nil, err
	}
	return resp.Keys, nil
}

// Inspect implements [driver.Inspector]. It is linearizable.
func (b *Backend) Inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	keys, err := b.query(ctx, state.Query{Prefix: key, Exact: true, Limit: 1})
	if len(keys) == 0 {
		return driver.KeyInfo{Key: key}, err
	}
	return keys[0], nil
}

// List implements [driver.Inspector]. Each 1,000 keys are one linearizable read.
func (b *Backend) List(ctx context.Context, prefix, after string, limit int) (list []driver.KeyInfo, err error) {
	if limit <= 0 {
		limit = keysPerPage
	}
	for {
		page, err := b.query(ctx, state.Query{Prefix: prefix, After: after, Limit: min(limit-len(list), keysPerPage)})
		if err != nil {
			return nil, err
		}
		if list = append(list, page...); len(page) < keysPerPage || len(list) >= limit {
			return list, nil
		}
		after = page[len(page)-1].Key
	}
}

// Listen implements [driver.Notifier]. It returns when the leader changes, and
// when another call on this node names the same manager.
func (b *Backend) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	if err := context.Cause(b.open); err != nil {
		return err
	}
	listening, stop := context.WithCancel(ctx)
	defer stop()
	defer context.AfterFunc(b.open, stop)()
	client, err := b.node.awaitUplink(listening, time.Now().Add(b.node.cfg.electionWait()))
	if err == nil {
		err = fmt.Errorf("raftlock: %w", client.Listen(listening, manager, handle))
	}
	return cmp.Or(ctx.Err(), context.Cause(b.open), err)
}
