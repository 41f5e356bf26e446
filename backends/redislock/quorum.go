package redislock

import (
	"context"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock/internal/quorum"
	"github.com/go-dlm/dlm/driver"
)

// Quorum keeps locks in an odd number of independent Redis primaries, as Redlock does:
// a lock belongs to the owner that holds it on a majority. It keeps working while a
// minority is down, slow or partitioned. It is safe for concurrent use.
type Quorum struct {
	backend *quorum.Backend
	offset  int64 // QuorumOptions.TokenOffset
}

var (
	_ driver.Backend   = (*Quorum)(nil)
	_ driver.Notifier  = (*Quorum)(nil)
	_ driver.Inspector = (*Quorum)(nil)
	_ driver.Forcer    = (*Quorum)(nil)
	_ driver.Checker   = (*Quorum)(nil)
)

// NewQuorum returns a backend with one client for each primary. It sends nothing yet
// and does not close the clients. Their number must be odd and at least three: an even
// number is less available and no safer. If two clients connect to the same server,
// calls fail with [ProblemSameServer].
//
// Cluster, Ring and Sentinel clients cannot be nodes. The first two are refused.
func NewQuorum(clients []redis.UniversalClient, opts *QuorumOptions) (*Quorum, error) {
	o, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	backend, err := quorum.New(clients, quorum.Options{
		Prefix: o.Prefix, LivenessWindow: o.LivenessWindow, KeepTokens: o.KeepTokens, NodeTimeout: o.NodeTimeout, MaxTTL: o.MaxTTL,
		WaitForMajority: opts == nil || opts.NodeTimeout == 0,
	})
	if err != nil {
		return nil, err
	}
	return &Quorum{backend, o.TokenOffset}, nil
}

// NewQuorumLockManager returns a manager over a new quorum of clients, which
// remain the caller's to close. A nil cfg or nil opts mean the defaults.
func NewQuorumLockManager(clients []redis.UniversalClient, cfg *dlm.LockConfig, opts *QuorumOptions) (*dlm.Manager, error) {
	q, err := NewQuorum(clients, opts)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(q, cfg)
}

// Properties implements [driver.Backend].
func (q *Quorum) Properties() driver.Properties {
	props := q.backend.Properties()
	props.TokenOffset = q.offset
	return props
}

// Acquire implements [driver.Backend].
func (q *Quorum) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	return q.backend.Acquire(ctx, req)
}

// Extend implements [driver.Backend]. It also restores the grants on nodes that lack them.
func (q *Quorum) Extend(ctx context.Context, batch []driver.Renewal) { q.backend.Extend(ctx, batch) }

// Release implements [driver.Backend].
func (q *Quorum) Release(ctx context.Context, lease driver.Lease) error {
	return q.backend.Release(ctx, lease)
}

// ForceRelease implements [driver.Forcer]. It removes the grant that a majority has, or
// else the grants of minorities if they block the key.
func (q *Quorum) ForceRelease(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error) {
	return q.backend.ForceRelease(ctx, key, token)
}

// Listen implements [driver.Notifier]. It needs subscriptions to a majority.
func (q *Quorum) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	return q.backend.Listen(ctx, manager, handle)
}

// Inspect implements [driver.Inspector]. It reports what a majority agrees on. If grants
// of minorities block the key, it reports the longest as the holder.
func (q *Quorum) Inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	return q.backend.Inspect(ctx, key)
}

// List implements [driver.Inspector]. It pages like [Backend.List].
func (q *Quorum) List(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error) {
	return q.backend.List(ctx, prefix, after, limit)
}

// Check implements [driver.Checker]. A node's critical finding is only a warning while
// a majority is healthy.
func (q *Quorum) Check(ctx context.Context) ([]driver.Finding, error) { return q.backend.Check(ctx) }

// Close implements [driver.Backend]. It spends up to two seconds on releases that nodes
// have missed. The clients stay open.
func (q *Quorum) Close() error { return q.backend.Close() }
