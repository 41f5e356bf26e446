package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/sqlitelock"
	"github.com/go-dlm/dlm/examples/internal/ledger"
)

// newOwner is the record with which an owner starts. It is not a counted number.
const newOwner = 0

// withGroup calls fn with the group, as the member with this id sees it.
func (s *settings) withGroup(ctx context.Context, id string, fn func(context.Context, *dlm.ShardGroup) error) error {
	locks, err := sqlitelock.NewLockManager(filepath.Join(s.dir, "locks.db"), nil, nil)
	if err != nil {
		return err
	}
	// The short times keep the demonstration short. A service can leave them out.
	cfg := &dlm.ShardConfig{MemberID: id, TTL: s.ttl, PollInterval: 100 * time.Millisecond, BalanceDelay: -1}
	group, err := dlm.NewShardGroup(locks, "counters", s.shards, cfg)
	if err == nil {
		err = fn(ctx, group)
	}
	return errors.Join(err, locks.Close(context.WithoutCancel(ctx)))
}

// work is the life of one worker. When ctx ends, it hands its shards over and returns.
func (s *settings) work(ctx context.Context, id string) error {
	return s.withGroup(ctx, id, func(ctx context.Context, group *dlm.ShardGroup) error {
		return group.Run(ctx, s.count)
	})
}

// count works on one shard until it moves or is lost.
func (s *settings) count(ctx context.Context, shard int) error {
	records, err := s.records(shard)
	if err != nil {
		return err
	}
	defer records.Close()
	// Write the token before reading. An earlier owner that was paused can then add
	// nothing that this one has not seen.
	token := dlm.LockFromContext(ctx).Token
	if err := records.Append(token, newOwner); err != nil {
		return err
	}
	numbers, err := counted(records)
	if err != nil {
		return err
	}
	for next := len(numbers) + 1; ; next++ {
		if err := records.Append(token, next); err != nil {
			return err
		}
		select {
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
			// If context.Cause(ctx) is dlm.ErrShardMoved, the shard is still ours, and a
			// worker that buffers its progress would save it now.
			return nil
		}
	}
}

func (s *settings) records(shard int) (*ledger.Ledger[int], error) {
	return ledger.Open[int](filepath.Join(s.dir, fmt.Sprint("shard-", shard)))
}

// counted returns the numbers in a shard's records.
func counted(records *ledger.Ledger[int]) ([]int, error) {
	entries, err := records.Read()
	var numbers []int
	for _, e := range entries {
		if e.Value != newOwner {
			numbers = append(numbers, e.Value)
		}
	}
	return numbers, err
}
