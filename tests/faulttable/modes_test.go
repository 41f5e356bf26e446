package faulttable

import (
	"context"
	"strconv"
	"time"

	"github.com/go-dlm/dlm"
)

const (
	holdersOfKey  = 30
	keysOfProcess = 1000
	groupMembers  = 5
	groupShards   = 20
)

// mode is a way to hold locks. Each of its holders and rivals has a manager of its own.
type mode struct {
	name string
	// holders have locksEach locks when the state begins.
	holders, locksEach int
	// rivals wait for the holders. Without any, the last holder stays and gets all locks.
	rivals int
	// limit is how many holders a key admits.
	limit int
	// writers means that a rival excludes all others, whatever the limit.
	writers bool
	// survives is the longest outage of the store that must cost no lock.
	survives time.Duration
	// supported is nil if every store has the mode.
	supported func(*dlm.Manager) bool
	// start makes a party take its locks, and pass each to its work.
	start func(*party)
}

var modes = []*mode{
	{
		name: "readers", holders: holdersOfKey, locksEach: 1, rivals: 1, limit: holdersOfKey, writers: true, survives: slowTTL / 2,
		supported: hasSharedLocks,
		start:     func(p *party) { p.lock("readers", &dlm.AcquireOptions{Shared: !p.rival}) },
	},
	{
		name: "permits", holders: holdersOfKey, locksEach: 1, rivals: 1, limit: holdersOfKey, survives: slowTTL / 2,
		supported: func(m *dlm.Manager) bool { return m.Properties().Permits },
		start:     func(p *party) { p.lock("permits", &dlm.AcquireOptions{Limit: holdersOfKey}) },
	},
	{name: "keys", holders: 1, locksEach: keysOfProcess, rivals: 1, limit: 1, survives: slowTTL / 2, start: lockManyKeys},
	// A leader has half of slowTTL, and must stop a grace period before its deadline.
	{name: "election", holders: 1, locksEach: 1, rivals: 2, limit: 1, survives: stallTime / 2, start: campaign},
	{
		name: "shards", holders: groupMembers, locksEach: groupShards / groupMembers, limit: 1, survives: stallTime,
		supported: hasSharedLocks, start: joinGroup,
	},
	{
		name: "takeover", holders: 1, locksEach: 1, rivals: 1, limit: 1, survives: slowTTL / 2, start: runTick,
		supported: func(m *dlm.Manager) bool { return !m.Properties().SessionLeases || m.Properties().Detach },
	},
}

func hasSharedLocks(m *dlm.Manager) bool { return m.Properties().SharedMode }

func (p *party) lock(key string, opts *dlm.AcquireOptions) {
	p.call(func(ctx context.Context) error {
		return dlm.WithDistributedLockOptions(ctx, p.manager, key, slowTTL, opts, p.work)
	})
}

func lockManyKeys(p *party) {
	for i := range pick(p.rival, 1, keysOfProcess) {
		p.lock("key."+strconv.Itoa(i), nil)
	}
}

func campaign(p *party) {
	p.call(func(ctx context.Context) error {
		e, err := dlm.NewLeaderElection(p.manager, "leader", p.name, nil)
		if err != nil {
			return err
		}
		return e.Lead(ctx, func(ctx context.Context, _ int64) error { return p.work(ctx) })
	})
}

func joinGroup(p *party) {
	p.call(func(ctx context.Context) error {
		group, err := dlm.NewShardGroup(p.manager, "group", groupShards, nil)
		if err != nil {
			return err
		}
		return group.Run(ctx, func(ctx context.Context, _ int) error { return p.work(ctx) })
	})
}

func runTick(p *party) {
	// The Redis quorum refuses a longer TTL by default.
	window := pick(p.manager.Properties().Name == "redis-quorum", time.Minute, time.Hour)
	p.call(func(ctx context.Context) error {
		job, err := dlm.NewTakeover(p.manager, "job", window, nil)
		if err != nil {
			return err
		}
		return job.Do(ctx, "tick", p.work)
	})
}
