package patterntest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	groupName = "group"
	groupSize = 6
	// wantedPoll is how often a manager reads a key for Lock.Wanted.
	wantedPoll = 500 * time.Millisecond
)

var shardCases = []testCase{
	{"SharesFollowTheMembers", shareShards},
	{"AnotherSizeIsRefused", refuseShardCount},
	{"FailingShardsMove", moveFailingShards},
	{"AnIdleMembersShareIsTaken", takeIdleShare},
	{"NamedShardsFollowTheList", followShardList},
}

func shardGroups(t *testing.T, cfg *Config) {
	runIfSupported(t, cfg, shardCases, func(s *stage, c *client) bool {
		_, err := dlm.NewShardGroup(c.OptionsManager, groupName, groupSize, nil)
		supported := c.Properties().SharedMode && s.inspects(c)
		if supported && err != nil || !c.Properties().SharedMode && !errors.Is(err, errors.ErrUnsupported) {
			s.Fatalf("NewShardGroup on a store with shared locks %v: %v", c.Properties().SharedMode, err)
		}
		return supported
	})
}

func wantedLocks(t *testing.T, cfg *Config) {
	runIfSupported(t, cfg, []testCase{{"AWaiterIsNoticed", noticeWaiter}}, (*stage).inspects)
}

// inspects reports whether the store's keys can be read.
func (s *stage) inspects(c *client) bool {
	_, err := c.GetLock(s.ctx, groupName)
	return !errors.Is(err, errors.ErrUnsupported)
}

// noticeWaiter checks that a waiter in another process makes a lock wanted, and no other lock.
func noticeWaiter(s *stage) {
	a, b := s.open(nil), s.open(nil)
	on := func(c *client, key string) acquire {
		return func(ctx context.Context, ttl time.Duration) (*dlm.Lock, error) { return c.AcquireLock(ctx, key, ttl) }
	}
	held, other := s.take(on(a, "key")), s.take(on(a, "other"))
	waiter := s.wait(b, on(b, "key"))
	unwanted := other.Wanted()
	nextWithin(s, wantedPoll, "the lock to be wanted", held.Wanted())
	still(s, "a waiter for a wanted lock", waiter)
	s.release(held)
	s.release(await(s, "the waiter", waiter))
	select {
	case <-unwanted:
		s.Error("a lock without a waiter is wanted")
	default:
	}
}

// shardLog checks the calls of all members' functions.
type shardLog struct {
	s       *stage
	changed chan struct{} // capacity 1

	mu     sync.Mutex
	owners map[int]dlm.ShardOwner // of the running functions
	tokens [groupSize]int64       // the latest
}

func newShardLog(s *stage) *shardLog {
	return &shardLog{s: s, changed: make(chan struct{}, 1), owners: make(map[int]dlm.ShardOwner)}
}

// join starts a member on a new client, whose function fails for some shards. Canceling the result makes it leave.
func (l *shardLog) join(id string, size int, failing ...int) *pending[*dlm.ShardGroup] {
	l.s.Helper()
	g, err := dlm.NewShardGroup(l.s.open(nil).OptionsManager, groupName, size, shardConfig(id))
	if err != nil {
		l.s.Fatal(err)
	}
	return beginMember(l.s, g, func(ctx context.Context) error {
		return g.Run(ctx, func(ctx context.Context, shard int) error {
			if slices.Contains(failing, shard) {
				return errors.New("the shard fails on this member")
			}
			l.work(ctx, id, shard)
			return nil
		})
	})
}

func shardConfig(id string) *dlm.ShardConfig {
	return &dlm.ShardConfig{MemberID: id, TTL: ttl, PollInterval: 100 * time.Millisecond, BalanceDelay: -1, DrainTimeout: patience, MaxFailures: -1}
}

// beginMember runs a member of a group until the result is canceled or the case ends.
func beginMember[G *dlm.ShardGroup | *dlm.NamedShardGroup](s *stage, group G, run func(context.Context) error) *pending[G] {
	p := begin(s, func(ctx context.Context) (G, error) { return group, run(ctx) })
	// Leave before the client's manager is closed.
	s.Cleanup(func() {
		p.cancel()
		<-p.done
	})
	return p
}

func (l *shardLog) work(ctx context.Context, id string, shard int) {
	token := dlm.LockFromContext(ctx).Token
	l.mu.Lock()
	if owner, ok := l.owners[shard]; ok || token <= l.tokens[shard] {
		l.s.Errorf("%s got shard %d with token %d after token %d; its owner is %+v", id, shard, token, l.tokens[shard], owner)
	}
	l.owners[shard], l.tokens[shard] = dlm.ShardOwner{MemberID: id, Token: token}, token
	l.mu.Unlock()
	task.Signal(l.changed)
	<-ctx.Done()
	if cause := context.Cause(ctx); !errors.Is(cause, dlm.ErrShardMoved) {
		l.s.Errorf("%s had to stop on shard %d: %v, want a move", id, shard, cause)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.owners, shard)
	task.Signal(l.changed)
}

// awaitShares waits until the members work on these numbers of shards, and returns the owners.
func (l *shardLog) awaitShares(want map[string]int) []dlm.ShardOwner {
	l.s.Helper()
	for {
		owners, shares := make([]dlm.ShardOwner, groupSize), make(map[string]int)
		l.mu.Lock()
		for shard, owner := range l.owners {
			owners[shard] = owner
			shares[owner.MemberID]++
		}
		l.mu.Unlock()
		if maps.Equal(shares, want) {
			return owners
		}
		nextWithin(l.s, time.Second, fmt.Sprintf("the shares %v, which are %v", want, shares), l.changed)
	}
}

// shareShards checks that shards move, one owner after another, when members join and leave.
func shareShards(s *stage) {
	l := newShardLog(s)
	a := l.join("a", groupSize)
	l.awaitShares(map[string]int{"a": 6})
	l.join("b", groupSize)
	l.join("c", groupSize)
	l.awaitShares(map[string]int{"a": 2, "b": 2, "c": 2})
	a.cancel()
	want := l.awaitShares(map[string]int{"b": 3, "c": 3})
	nextWithin(s, time.Second, "the member to leave", a.done)
	if a.err != nil {
		s.Errorf("Run: %v", a.err)
	}
	if got, err := a.lock.Owners(s.ctx); !slices.Equal(got, want) {
		s.Errorf("Owners: %v, %v; want %v", got, err, want)
	}
}

// refuseShardCount checks that of two members that start together with different numbers of
// shards, one is refused and the other gets all its shards.
func refuseShardCount(s *stage) {
	l := newShardLog(s)
	a, b := l.join("a", groupSize), l.join("b", groupSize-1)
	refused, want := a, map[string]int{"b": groupSize - 1}
	select {
	case <-a.done:
	case <-b.done:
		refused, want = b, map[string]int{"a": groupSize}
	}
	if !errors.Is(refused.err, dlm.ErrInvalid) {
		s.Fatalf("Run: %v, want ErrInvalid", refused.err)
	}
	l.awaitShares(want)
}
