package verify

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm"
)

// SharingClient is a [Client] that also has pools, and shard groups if it has read locks.
type SharingClient interface {
	Client
	// AcquireItem is Acquire for any one item of the pool req.Key.
	AcquireItem(ctx context.Context, req Request, items []string) (item string, lock Lock, err error)
	// RunShards is a member of the shard group req.Key until ctx ends. It calls work for each
	// shard that it gets, and releases the shard's lock when work has returned.
	RunShards(ctx context.Context, req Request, shards int, poll time.Duration, work func(ctx context.Context, shard int, lock Lock)) error
}

var _ SharingClient = managerClient{}

func (c managerClient) AcquireItem(ctx context.Context, req Request, items []string) (string, Lock, error) {
	item, lock, err := dlm.AcquireAny(ctx, c.m, req.Key, items, req.TTL, &dlm.AcquireOptions{NoWait: req.NoWait})
	if err != nil {
		return "", nil, err
	}
	return item, managerLock{lock, lock.Context(context.Background()), lock.Release}, nil
}

func (c managerClient) RunShards(
	ctx context.Context, req Request, shards int, poll time.Duration, work func(context.Context, int, Lock),
) error {
	// Without a limit on the drain, a paused client cannot be overtaken while its lock is valid.
	cfg := &dlm.ShardConfig{TTL: req.TTL, PollInterval: poll, BalanceDelay: poll, DrainTimeout: dlm.MaxTTL}
	group, err := dlm.NewShardGroup(c.m, req.Key, shards, cfg)
	if err != nil {
		return err
	}
	return group.Run(ctx, func(ctx context.Context, shard int) error {
		lock := dlm.LockFromContext(ctx)
		work(ctx, shard, shardLock{managerLock{lock: lock, held: lock.Context(context.Background())}})
		return nil
	})
}

// shardLock is the lock of a shard, which its group releases.
type shardLock struct{ managerLock }

// Context ignores a release. If the group released a shard before its work had returned, the
// history then shows two holders instead of a lost lock.
func (l shardLock) Context() context.Context {
	if errors.Is(l.lock.Err(), dlm.ErrReleased) {
		return context.Background()
	}
	return l.held
}
