package dlm

import (
	"context"
	"errors"
	"strconv"

	"github.com/go-dlm/dlm/internal/shard"
)

// ErrShardMoved is the [context.Cause] with which [ShardGroup.Run] asks a function to
// give its shard up, because another member waits for it, this member is leaving, or
// the shard has left the list of a [NamedShardGroup]. The shard is still held, so the
// function can save its progress before it returns.
var ErrShardMoved = errors.New("dlm: the shard is moving, or this member is leaving")

// ShardGroup divides a fixed number of shards among a changing set of members. The
// shares of healthy members differ by at most one shard, and a join or a leave moves few
// shards. They take the shards that another member fails to run. There is no coordinator.
//
// Each shard is an exclusive lock, so it never has two owners, and each owner has a
// larger fencing token than the one before. But a member that was paused past its
// deadline can act before it notices, and work that ignores its context keeps
// running. Only a resource that checks the token is safe from that.
//
// A ShardGroup is safe for concurrent use. End [ShardGroup.Run] before you close the
// manager: [Manager.Close] ends the shards as a loss, without a hand-over.
type ShardGroup struct {
	group *shardGroup
}

// NewShardGroup returns the group with this name, whose shards are numbered from 0. It
// does not contact the store. Call Run to become a member, or Owners to observe. The
// group uses the keys NAME/members and NAME/shards/NUMBER, which nothing else may lock.
//
// There can be 1 to 16,384 shards, and all members must pass the same number. To change
// it, stop them all first. A nil cfg selects the defaults.
//
// The manager must renew its locks. An invalid argument gives an error that matches
// [ErrInvalid]. If the store has no shared locks or does not support [Manager.GetLock],
// the error matches [errors.ErrUnsupported].
func NewShardGroup(m OptionsManager, name string, shards int, cfg *ShardConfig) (*ShardGroup, error) {
	if shards < 1 || shards > shard.MaxShards {
		return nil, invalidf("shards is %d, must be between 1 and %d", shards, shard.MaxShards)
	}
	group, err := newShardGroup(m, name, shards, cfg)
	if err != nil {
		return nil, err
	}
	if err := checkKeyAs("the key of the group's last shard", shard.Key(name, shards-1)); err != nil {
		return nil, err
	}
	group.list.Store(shard.Numbers(shards))
	return &ShardGroup{group}, nil
}

// Run makes this process a member of the group until ctx ends. It calls fn for each
// shard that the member owns, in a goroutine of its own. [LockFromContext] returns the
// shard's lock, and with it the fencing token. Each call of Run is a separate member.
//
// The context passed to fn has the values of ctx. When it ends, fn must return. Its
// [context.Cause] says why:
//
//   - [ErrShardMoved]: the member keeps the shard until fn returns, for at most
//     ShardConfig.DrainTimeout. Only [Lock.Done] reports a loss during that time.
//   - An error that matches [ErrLost]: another member may get the shard at once. If the
//     membership has expired, all shards are lost, and Run joins again.
//
// If fn returns earlier, the member calls it again: after ShardConfig.PollInterval, or
// after a backoff if fn has failed. The manager's [Observer] receives each failure as an
// [EventShardFailed]. After three in a row, the shard is offered to the other members.
// ShardConfig.MaxFailures says when the member leaves instead, and Run returns the last
// error. A panic in fn crashes the process, as in any goroutine.
//
// A call that hangs looks like one that works, so give the steps of fn timeouts.
//
// When ctx ends, the member leaves. It works on each shard until another member waits
// for it, and then lets it move. It stops waiting after ten poll intervals, or after five
// in which no shard has moved. Run returns nil, or an error that names the locks that it
// could not release and the functions that are still running.
//
// Run retries store failures without limit, including refused credentials, and reports
// them to the manager's [Observer]. It returns early if the manager is closed
// ([ErrClosed]), or if the oldest member has another number of shards ([ErrInvalid]).
func (g *ShardGroup) Run(ctx context.Context, fn func(ctx context.Context, shard int) error) error {
	if fn == nil {
		return invalidf("function is nil")
	}
	return g.group.run(ctx, func(ctx context.Context, name string) error {
		number, _ := strconv.Atoi(name) // the list has only numbers
		return fn(ctx, number)
	})
}

// ShardOwner identifies the owner of a shard. The zero value means that there is none.
type ShardOwner struct {
	MemberID string
	Token    int64
}

// Owners reads the owner of each shard from the store, with one request per shard. The
// result is indexed by shard. It can be stale at once, and a dead owner is reported
// until its lease expires.
func (g *ShardGroup) Owners(ctx context.Context) ([]ShardOwner, error) {
	return g.group.owners(ctx, g.group.list.Load())
}
