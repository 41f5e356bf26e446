package dlm

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/internal/pace"
	"github.com/go-dlm/dlm/internal/shard"
)

// The delay after a failure of a shard's function, or of a join, doubles between these.
const (
	minShardBackoff = 100 * time.Millisecond
	maxShardBackoff = 5 * time.Second
)

func shardBackoff(failures int) time.Duration {
	return pace.Backoff{First: minShardBackoff, Max: maxShardBackoff}.Delay(failures)
}

// shardGroup implements ShardGroup and NamedShardGroup. It identifies a shard by its name,
// which in a ShardGroup is its number.
type shardGroup struct {
	m      OptionsManager
	name   string
	shards int // the number on which the members must agree, or shard.Named
	cfg    ShardConfig
	list   atomic.Pointer[shard.List]
}

// newShardGroup returns a group whose list the caller must set.
func newShardGroup(m OptionsManager, name string, shards int, cfg *ShardConfig) (*shardGroup, error) {
	if m == nil {
		return nil, invalidf("manager is nil")
	}
	if err := cmp.Or(checkKeyAs("group name", name), checkKeyAs("the key of the group's members", shard.MembersKey(name))); err != nil {
		return nil, err
	}
	label := defaultLabel()
	mgr, direct := m.(*Manager) // a wrapped manager is checked when the member joins
	if direct {
		label = mgr.cfg.Label
	}
	conf, err := cfg.withDefaults(label)
	if err != nil {
		return nil, err
	}
	if props := m.Properties(); !props.SharedMode {
		return nil, unsupported("%s has no shared locks, which a shard group needs", props.Name)
	}
	if direct {
		if err := mgr.checkShardGroup(conf.TTL); err != nil {
			return nil, err
		}
	}
	return &shardGroup{m: m, name: name, shards: shards, cfg: conf}, nil
}

// checkShardGroup rejects a manager that cannot serve a member with this TTL.
func (m *Manager) checkShardGroup(ttl time.Duration) error {
	if m.inspector == nil {
		return unsupported("%s does not support inspection, which a shard group needs", m.props.Name)
	}
	if err := m.cfg.checkAutoRenew("a shard group"); err != nil {
		return err
	}
	return m.cfg.checkRenewInterval(max(ttl, m.props.MinTTL))
}

func (g *shardGroup) run(ctx context.Context, fn func(ctx context.Context, shard string) error) error {
	if ctx == nil {
		return invalidf("context is nil")
	}
	work := newShardWork(g, fn)
	err := g.takePart(ctx, work)
	return errors.Join(err, work.overruns())
}

// takePart joins the group, and joins again whenever the membership is lost.
func (g *shardGroup) takePart(ctx context.Context, work *shardWork) error {
	for failures := 1; ctx.Err() == nil; failures++ {
		name := shard.NewName(g.cfg.MemberID)
		lock, err := g.join(ctx, name)
		switch {
		case err == nil:
			failures = 1
			lost, err := newShardMember(ctx, g, name, lock, work).serve(ctx)
			if !lost {
				return err
			}
		case unrecoverable(err), ctx.Err() != nil && errors.Is(err, ErrIndeterminate):
			return err
		}
		sleep(ctx, ctx, shardBackoff(failures))
	}
	return nil
}

// join returns the lock of a new membership. If the members have detected a restart loop, this
// process must first stay up for as long as they ask.
func (g *shardGroup) join(ctx context.Context, name shard.Name) (*Lock, error) {
	delay, err := g.joinDelay(ctx)
	if err != nil {
		return nil, err
	}
	if delay > 0 {
		// This lock shows the members whether the loop goes on.
		waiting, err := g.announce(ctx, name.WaitingLabel())
		if err != nil {
			return nil, err
		}
		defer func() { _ = g.release(ctx, waiting) }() // it blocks nothing if it stays
		if err := g.awaitJoin(ctx, waiting, delay); err != nil {
			return nil, err
		}
	}
	return g.announce(ctx, name.MemberLabel(g.shards))
}

func (g *shardGroup) joinDelay(ctx context.Context) (time.Duration, error) {
	if g.cfg.BalanceDelay < 0 {
		return 0, nil
	}
	info, err := g.m.GetLock(ctx, shard.MembersKey(g.name))
	if err != nil {
		return 0, err
	}
	return shard.ReadRoster(info).JoinDelay(g.shards), nil
}

// awaitJoin waits until the lock has been held for the group's delay, which can change meanwhile.
func (g *shardGroup) awaitJoin(ctx context.Context, waiting *Lock, delay time.Duration) error {
	held := waiting.Context(ctx)
	for time.Since(waiting.AcquiredAt) < delay && held.Err() == nil {
		sleep(held, held, g.cfg.PollInterval)
		if current, err := g.joinDelay(held); err == nil {
			delay = current
		}
	}
	return held.Err()
}

// announce takes a shared lock on the key of the members, where they all see its label.
func (g *shardGroup) announce(ctx context.Context, label string) (*Lock, error) {
	return g.acquire(ctx, shard.MembersKey(g.name), &AcquireOptions{Shared: true, Label: label})
}

// acquire takes one of the group's locks.
func (g *shardGroup) acquire(ctx context.Context, key string, opts *AcquireOptions) (*Lock, error) {
	// Clear the owner: re-entry would let two members of one process own a shard at once.
	return g.m.Acquire(WithOwner(ctx, ""), key, g.cfg.TTL, opts)
}

// release releases one of the group's locks. It is no error if the lock was lost.
func (g *shardGroup) release(ctx context.Context, lock *Lock) error {
	if err := joinRelease(ctx, g.m, lock, nil); !errors.Is(err, ErrLost) {
		return err
	}
	return nil
}

// owners returns the owners of a list's shards, in its order.
func (g *shardGroup) owners(ctx context.Context, list *shard.List) ([]ShardOwner, error) {
	owners := make([]ShardOwner, len(list.Names))
	errs := make([]error, len(list.Names))
	// The order does not matter; Perm is only a short way to list the shards.
	readEach(rand.Perm(len(list.Names)), func(i int) bool {
		owners[i], errs[i] = g.owner(ctx, list.Names[i])
		return errs[i] == nil
	})
	if err := cmp.Or(errs...); err != nil {
		return nil, err
	}
	return owners, nil
}

func (g *shardGroup) owner(ctx context.Context, shardName string) (ShardOwner, error) {
	info, err := g.m.GetLock(ctx, shard.NamedKey(g.name, shardName))
	if err != nil || len(info.Holders) == 0 {
		return ShardOwner{}, err
	}
	name := shard.NameOf(info.Holders[0].Owner)
	if name == "" {
		return ShardOwner{}, nil
	}
	return ShardOwner{MemberID: name.ID(), Token: info.Holders[0].Token}, nil
}
