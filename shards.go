package dlm

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/go-dlm/dlm/internal/lease"
	"github.com/go-dlm/dlm/internal/shard"
)

// ErrShardMoved is the [context.Cause] with which [ShardGroup.Run] asks a function to
// give its shard up, because another member waits for it or this member is leaving.
// The shard is still held, so the function can save its progress before it returns.
var ErrShardMoved = errors.New("dlm: the shard is moving, or this member is leaving")

// The delay after a failure of a shard's function, or of a join, doubles between these.
const (
	minShardBackoff = 100 * time.Millisecond
	maxShardBackoff = 5 * time.Second
)

func shardBackoff(failures int) time.Duration {
	return jitter(lease.Exponential(minShardBackoff, maxShardBackoff, failures))
}

// ShardGroup divides a fixed number of shards among a changing set of members. The
// members' shares differ by at most one shard, and a join or a leave moves no more
// shards than that requires. There is no coordinator.
//
// Each shard is an exclusive lock, so it never has two owners, and each owner has a
// larger fencing token than the one before. But a member that was paused past its
// deadline can act before it notices, and work that ignores its context keeps
// running. Only a resource that checks the token is safe from that.
//
// A ShardGroup is safe for concurrent use. End [ShardGroup.Run] before you close the
// manager: [Manager.Close] ends the shards as a loss, without a hand-over.
type ShardGroup struct {
	m      OptionsManager
	name   string
	shards int
	cfg    ShardConfig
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
	if m == nil {
		return nil, invalidf("manager is nil")
	}
	if shards < 1 || shards > shard.MaxShards {
		return nil, invalidf("shards is %d, must be between 1 and %d", shards, shard.MaxShards)
	}
	if err := checkKeyAs("group name", name); err != nil {
		return nil, err
	}
	if err := checkKeyAs("the key of the group's last shard", shard.Key(name, shards-1)); err != nil {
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
	return &ShardGroup{m: m, name: name, shards: shards, cfg: conf}, nil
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
// If fn returns earlier, the member keeps the shard and calls fn again: after
// ShardConfig.PollInterval, or after a backoff if fn has failed. Run does not report such
// an error, so fn should log it. After ShardConfig.MaxFailures the member leaves, and Run
// returns the last error. A panic in fn crashes the process, as in any goroutine.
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
	switch {
	case ctx == nil:
		return invalidf("context is nil")
	case fn == nil:
		return invalidf("function is nil")
	}
	work := &shardWork{g: g, fn: fn, running: make(map[int]chan struct{})}
	err := g.takePart(ctx, work)
	return errors.Join(err, work.overruns())
}

// takePart joins the group, and joins again whenever the membership is lost.
func (g *ShardGroup) takePart(ctx context.Context, work *shardWork) error {
	for failures := 1; ctx.Err() == nil; failures++ {
		name := shard.NewName(g.cfg.MemberID)
		lock, err := g.acquire(ctx, shard.MembersKey(g.name), &AcquireOptions{Shared: true, Label: name.MemberLabel(g.shards)})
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

// acquire takes one of the group's locks.
func (g *ShardGroup) acquire(ctx context.Context, key string, opts *AcquireOptions) (*Lock, error) {
	// Clear the owner: re-entry would let two members of one process own a shard at once.
	return g.m.Acquire(WithOwner(ctx, ""), key, g.cfg.TTL, opts)
}

// release releases one of the group's locks. It is no error if the lock was lost.
func (g *ShardGroup) release(ctx context.Context, lock *Lock) error {
	if err := joinRelease(ctx, g.m, lock, nil); !errors.Is(err, ErrLost) {
		return err
	}
	return nil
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
	owners := make([]ShardOwner, g.shards)
	errs := make([]error, g.shards)
	// The order does not matter; Perm is only a short way to list the shards.
	readEach(rand.Perm(g.shards), func(i int) bool {
		owners[i], errs[i] = g.owner(ctx, i)
		return errs[i] == nil
	})
	if err := cmp.Or(errs...); err != nil {
		return nil, err
	}
	return owners, nil
}

func (g *ShardGroup) owner(ctx context.Context, i int) (ShardOwner, error) {
	info, err := g.m.GetLock(ctx, shard.Key(g.name, i))
	if err != nil || len(info.Holders) == 0 {
		return ShardOwner{}, err
	}
	name := shard.NameOf(info.Holders[0].Owner)
	if name == "" {
		return ShardOwner{}, nil
	}
	return ShardOwner{MemberID: name.ID(), Token: info.Holders[0].Token}, nil
}
