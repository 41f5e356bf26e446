package dlm

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/shard"
)

const (
	// maxShardBatch is the most shards that a member reads before it acts on what it has found.
	maxShardBatch = 128
	// maxShardReadFailures is how many reads of one poll may fail before it gives up. An
	// overloaded store refuses some reads, and the member can act on the others.
	maxShardReadFailures = maxReads
)

// readMembers returns the members that stay. It reports false if this member must not act,
// because the read has failed or the member is not admitted.
func (s *shardMember) readMembers(ctx context.Context) (members []shard.Name, ok bool) {
	g := s.g
	info, err := g.m.GetLock(ctx, shard.MembersKey(g.name))
	if err != nil {
		s.failIfFinal(err)
		return nil, false
	}
	roster := shard.ReadRoster(info)
	admission := roster.Admit(s.name)
	if admission == shard.Refused {
		s.fail(invalidf("shard group %q has %d shards according to its oldest member, %s, but this member has %d; "+
			"stop all members before you change the number", g.name, roster[0].Shards, roster[0].Name.ID(), g.shards))
	}
	return roster.Staying(g.shards), admission == shard.Admitted
}

// balance moves the member towards its quota, and reports whether to poll again soon.
// It reads shards in growing batches, and only until the plan is done. So a member at its
// quota reads none, and one that needs a few of many orphans finds them soon.
func (s *shardMember) balance(ctx context.Context, members []shard.Name) (again bool) {
	began := time.Now()
	view, ending := s.view(members)
	steps := s.step(view)
	if steps.Done {
		return false
	}
	unread := s.readingOrder(view, ending)
	batch, failures := max(len(view.Waiting), 1), 0
	for !steps.Done && len(unread) > 0 && failures < maxShardReadFailures && ctx.Err() == nil {
		batch = min(batch, len(unread))
		states, failed := s.readShards(ctx, unread[:batch], view.Quotas)
		unread, failures = unread[batch:], failures+failed
		for _, state := range states {
			s.lastHolders[state.Shard] = state.Holder
		}
		view.Seen = append(view.Seen, states...)
		view.Complete = len(unread) == 0 && failures == 0
		steps = s.step(view)
		again = again || len(steps.Take) > 0 // another member may have asked for the same shard
		// A new member's first search is long on a slow store, and the member that it replaces
		// may begin to leave meanwhile. The next poll sees that, and goes on with the unread shards.
		if view.Patient && view.Room() > 0 && len(view.Seen) >= maxShardBatch && time.Since(began) > s.g.cfg.PollInterval {
			return true
		}
		batch = min(max(len(view.Seen), maxReads), maxShardBatch)
	}
	return again
}

// view returns what the member knows without reading a shard, and the shards whose tasks are ending.
func (s *shardMember) view(members []shard.Name) (view *shard.View, ending map[int]bool) {
	view = &shard.View{
		Self: s.name, Quotas: shard.Divide(s.g.shards, members), Patient: s.patient(),
		Held: make(map[int]bool), Waiting: make(map[int]bool),
	}
	ending = make(map[int]bool)
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, t := range s.tasks {
		switch {
		case t.ending:
			ending[i] = true
		case t.held:
			view.Held[i] = true
		default:
			view.Waiting[i] = true
		}
	}
	return view, ending
}

// readingOrder lists the shards that can affect the member's plan, the most likely first.
func (s *shardMember) readingOrder(view *shard.View, ending map[int]bool) []int {
	if view.Room() < 0 {
		order := slices.Sorted(maps.Keys(view.Held))
		slices.Reverse(order) // the plan gives up the highest
		return order
	}
	order := slices.Collect(maps.Keys(view.Waiting))
	var settled []int // last seen with another member that stays, so probably no orphans
	// Each member searches in another order, so that few ask for the same shard.
	for _, i := range rand.Perm(s.g.shards) {
		switch holder := s.lastHolders[i]; {
		case view.Held[i] || view.Waiting[i] || ending[i]:
		case holder != s.name && view.Quotas.Has(holder):
			settled = append(settled, i)
		default:
			order = append(order, i)
		}
	}
	if view.Patient {
		return order // it takes only orphans, and reads the rest when its delay is over
	}
	return append(order, settled...)
}

// readShards returns the states of the shards that it could read, and the number of the others.
func (s *shardMember) readShards(ctx context.Context, shards []int, quotas shard.Quotas) (states []shard.State, failed int) {
	var mu sync.Mutex
	failures := 0
	readEach(shards, func(i int) bool {
		info, err := s.g.m.GetLock(ctx, shard.Key(s.g.name, i))
		s.failIfFinal(err)
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			failures++
			return failures < maxShardReadFailures
		}
		states = append(states, shard.ReadState(i, info, quotas))
		return true
	})
	return states, len(shards) - len(states)
}

// step plans and takes the member's next steps, and records them in the view.
func (s *shardMember) step(view *shard.View) shard.Steps {
	steps := shard.Plan(view)
	view.Apply(steps)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, i := range steps.Withdraw {
		// A shard that has been granted meanwhile stays until it has a successor.
		if t := s.tasks[i]; t != nil && !t.held {
			t.end(ErrShardMoved)
		}
	}
	for _, i := range steps.Give {
		if t := s.tasks[i]; t != nil {
			t.end(ErrShardMoved)
		}
	}
	for _, state := range steps.Take {
		if s.tasks[state.Shard] == nil && s.staying.Err() == nil {
			s.take(state)
		}
	}
	return steps
}
