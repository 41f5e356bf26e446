package patterntest

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/shard"
)

// moveFailingShards checks that shards leave a member that fails all of them, and one that fails some.
func moveFailingShards(s *stage) {
	l := newShardLog(s)
	l.join("partly", groupSize, 0, 1, 2, 3, 4)
	l.awaitShares(map[string]int{"partly": 1})
	l.join("broken", groupSize, 0, 1, 2, 3, 4, 5)
	l.join("healthy", groupSize)
	l.awaitAll()
}

// awaitAll waits until every shard is worked on.
func (l *shardLog) awaitAll() {
	l.s.Helper()
	for {
		l.mu.Lock()
		running := len(l.owners)
		l.mu.Unlock()
		if running == groupSize {
			return
		}
		nextWithin(l.s, 5*time.Second, "work on all shards, not only on "+strconv.Itoa(running), l.changed)
	}
}

// takeIdleShare checks that a member which only renews its membership keeps no shard from the others.
func takeIdleShare(s *stage) {
	idle := s.open(nil)
	opts := &dlm.AcquireOptions{Shared: true, Label: shard.NewName("idle").MemberLabel(groupSize)}
	membership := s.take(func(ctx context.Context, ttl time.Duration) (*dlm.Lock, error) {
		return idle.Acquire(ctx, shard.MembersKey(groupName), ttl, opts)
	})
	l := newShardLog(s)
	l.join("a", groupSize)
	l.awaitAll()
	s.release(membership)
}

// followShardList checks that a change of the list starts and stops shards, and leaves the others alone.
func followShardList(s *stage) {
	const prefix = "tenant/"
	l := newShardLog(s)
	g, err := dlm.NewNamedShardGroup(s.open(nil).OptionsManager, groupName, []string{prefix + "0"}, shardConfig("a"))
	if err != nil {
		s.Fatal(err)
	}
	beginMember(s, g, func(ctx context.Context) error {
		return g.Run(ctx, func(ctx context.Context, name string) error {
			number, err := strconv.Atoi(strings.TrimPrefix(name, prefix))
			l.work(ctx, "a", number)
			return err
		})
	})
	before := l.awaitShares(map[string]int{"a": 1})
	for _, list := range [][]string{{prefix + "0", prefix + "1"}, {prefix + "0"}} {
		if err := g.SetShards(list); err != nil {
			s.Fatal(err)
		}
		if after := l.awaitShares(map[string]int{"a": len(list)}); after[0] != before[0] {
			s.Errorf("the shard that stays has moved from %v to %v", before[0], after[0])
		}
	}
}
