package dlm

import (
	"context"
	"fmt"
	"slices"

	"github.com/go-dlm/dlm/internal/shard"
)

// NamedShardGroup is a [ShardGroup] whose shards have names, such as those of tenants,
// topics or files. The list can change while the group runs.
//
// The list is not in the store, so each process must be given it. Members whose lists
// differ never share a shard, because a shard's lock depends only on its name. A shard
// runs as long as it is in any member's list.
//
// A NamedShardGroup is safe for concurrent use.
type NamedShardGroup struct {
	group *shardGroup
}

// NewNamedShardGroup is like [NewShardGroup], with a list as in [NamedShardGroup.SetShards].
// The key of a shard is NAME/shards/SHARD. Members with named and with numbered shards
// cannot be in one group.
func NewNamedShardGroup(m OptionsManager, name string, shards []string, cfg *ShardConfig) (*NamedShardGroup, error) {
	group, err := newShardGroup(m, name, shard.Named, cfg)
	if err != nil {
		return nil, err
	}
	g := &NamedShardGroup{group}
	if err := g.SetShards(shards); err != nil {
		return nil, err
	}
	return g, nil
}

// SetShards replaces the list, of which it keeps a copy. The list can have up to 16,384
// names, or none. Their order and duplicates do not matter. A name must not be empty, and
// its key must be valid. Otherwise the error matches [ErrInvalid], and the old list stays.
//
// The change takes effect at the member's next poll. The context of a removed shard ends
// with [ErrShardMoved]. Other shards move only if two shares would differ by more than one.
func (g *NamedShardGroup) SetShards(shards []string) error {
	list := shard.ListOf(shards)
	if len(list.Names) > shard.MaxShards {
		return invalidf("the list has %d shards, must have at most %d", len(list.Names), shard.MaxShards)
	}
	for _, name := range list.Names {
		if name == "" {
			return invalidf("the name of a shard is empty")
		}
		if err := checkKeyAs(fmt.Sprintf("the key of shard %.40q", name), shard.NamedKey(g.group.name, name)); err != nil {
			return err
		}
	}
	if old := g.group.list.Load(); old == nil || !slices.Equal(old.Names, list.Names) {
		g.group.list.Store(list)
	}
	return nil
}

// Run is like [ShardGroup.Run], but passes the shard's name to fn.
func (g *NamedShardGroup) Run(ctx context.Context, fn func(ctx context.Context, shard string) error) error {
	if fn == nil {
		return invalidf("function is nil")
	}
	return g.group.run(ctx, fn)
}

// Owners is like [ShardGroup.Owners]. The result has an entry for each shard of the list.
func (g *NamedShardGroup) Owners(ctx context.Context) (map[string]ShardOwner, error) {
	list := g.group.list.Load()
	owners, err := g.group.owners(ctx, list)
	if err != nil {
		return nil, err
	}
	byName := make(map[string]ShardOwner, len(owners))
	for i, owner := range owners {
		byName[list.Names[i]] = owner
	}
	return byName, nil
}
