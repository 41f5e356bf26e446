package dlm

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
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

// poll makes the decisions of a staying member, and reports whether to poll again soon.
func (s *shardMember) poll(ctx context.Context) (again bool) {
	s.adoptList()
	roster, ok := s.readMembers(ctx)
	if !ok {
		return false
	}
	r := s.newRound(roster)
	offers := s.chooseOffers(r)
	s.setMarks(ctx, s.wantedMarks(r, offers))
	s.passOffers(ctx, r, offers)
	s.acceptOffers(ctx, r)
	again = s.balance(ctx, r)
	s.patrol(ctx, r)
	// The others see a new mark at their next poll, and then ask for the failing shards.
	expectsSuccessor := len(r.status.Failing) > 0 && time.Since(s.markedAt) < 2*s.g.cfg.PollInterval
	return again || expectsSuccessor
}

// adoptList switches to the group's current list, and gives up the shards that have left it.
func (s *shardMember) adoptList() {
	list := s.g.list.Load()
	if list == s.list {
		return
	}
	s.list = list
	// A list that changes all the time must not prolong the first choice of the other members.
	if time.Since(s.listChanged) > 2*listChangePolls*s.g.cfg.PollInterval {
		s.listChanged = time.Now()
	}
	s.pace = shard.Pace{}
	maps.DeleteFunc(s.lastHolders, func(name string, _ shard.Name) bool { return list.Index(name) < 0 })
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, t := range s.tasks {
		if list.Index(name) < 0 {
			t.end(ErrShardMoved)
		}
	}
}

// readMembers returns the roster. It reports false if this member must not act, because the
// read has failed or the member is not admitted.
func (s *shardMember) readMembers(ctx context.Context) (roster shard.Roster, ok bool) {
	g := s.g
	sent := time.Now()
	info, err := g.m.GetLock(ctx, shard.MembersKey(g.name))
	if err != nil {
		s.failIfFinal(err)
		return nil, false
	}
	s.responses.Observe(time.Since(sent))
	roster = shard.ReadRoster(info)
	s.restarts.Observe(time.Now(), append(shard.ReadWaiting(info), roster...))
	admission := roster.Admit(s.name)
	if admission == shard.Refused {
		s.fail(invalidf("shard group %q has %s according to its oldest member, %s, but this member has %s; "+
			"stop all members before you change that", g.name, describeShards(roster[0].Shards), roster[0].Name.ID(), describeShards(g.shards)))
	}
	return roster, admission == shard.Admitted
}

func describeShards(n int) string {
	if n == shard.Named {
		return "named shards"
	}
	return strconv.Itoa(n) + " shards"
}

// balance moves the member towards its quota, and reports whether to poll again soon.
// It reads shards in growing batches, and only until the plan is done. So a member at its
// quota reads none, and one that needs a few of many orphans finds them soon.
func (s *shardMember) balance(ctx context.Context, r *shardRound) (again bool) {
	began := time.Now()
	cfg, view := &s.g.cfg, &r.View
	due := s.pace.Due(view, int(max(cfg.BalanceDelay, 0)/cfg.PollInterval))
	steps := s.step(r)
	if steps.Done || !due && s.staying.Err() == nil {
		return false
	}
	unread := s.readingOrder(r)
	batch, failures := max(len(view.Waiting), 1), 0
	for !steps.Done && len(unread) > 0 && failures < maxShardReadFailures && ctx.Err() == nil {
		batch = min(batch, len(unread))
		states, failed := s.readShards(ctx, unread[:batch], view.Quotas)
		unread, failures = unread[batch:], failures+failed
		view.Seen = append(view.Seen, states...)
		view.Complete = len(unread) == 0 && failures == 0
		steps = s.step(r)
		again = again || len(steps.Take) > 0 // another member may have asked for the same shard
		// A new member's first search is long on a slow store, and the member that it replaces
		// may begin to leave meanwhile. The next poll sees that, and goes on with the unread shards.
		if view.Patient && view.Room() > 0 && len(view.Seen) >= maxShardBatch && time.Since(began) > s.g.cfg.PollInterval {
			return true
		}
		batch = min(max(len(view.Seen), maxReads), maxShardBatch)
	}
	if view.Complete {
		s.pace.Searched(len(view.Seen))
	}
	return again
}

// readingOrder lists the shards that can affect the member's plan, the most likely first.
func (s *shardMember) readingOrder(r *shardRound) []int {
	if r.Room() < 0 {
		order := slices.Sorted(maps.Keys(r.Held))
		slices.Reverse(order) // the plan gives up the highest
		return order
	}
	unsettled, settled := s.otherShards(r)
	order := append(slices.Collect(maps.Keys(r.Waiting)), unsettled...)
	if r.Patient {
		return order // it takes only orphans, and reads the rest when its delay is over
	}
	return append(order, settled...)
}

// otherShards lists the shards for which the member has no task. The settled ones were last
// seen with another member that stays, so they are probably no orphans.
func (s *shardMember) otherShards(r *shardRound) (unsettled, settled []int) {
	// Each member searches in another order, so that few ask for the same shard.
	for _, i := range rand.Perm(len(s.list.Names)) {
		switch holder := s.lastHolders[s.list.Names[i]]; {
		case r.hasTask(i):
		case holder != s.name && r.Quotas.Has(holder):
			settled = append(settled, i)
		default:
			unsettled = append(unsettled, i)
		}
	}
	return unsettled, settled
}

// readShards returns the states of the shards that it could read, and the number of the others.
func (s *shardMember) readShards(ctx context.Context, shards []int, quotas shard.Quotas) (states []shard.State, failed int) {
	var mu sync.Mutex
	failures := 0
	readEach(shards, func(i int) bool {
		name := s.list.Names[i]
		info, err := s.g.m.GetLock(ctx, shard.NamedKey(s.g.name, name))
		if err != nil {
			s.requestFailed(name, err)
		}
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			failures++
			return failures < maxShardReadFailures
		}
		states = append(states, shard.ReadState(i, info, quotas))
		return true
	})
	for _, state := range states {
		s.lastHolders[s.list.Names[state.Shard]] = state.Holder
	}
	return states, len(shards) - len(states)
}

// step plans and takes the member's next steps, and records them in the view.
func (s *shardMember) step(r *shardRound) shard.Steps {
	steps := shard.Plan(&r.View)
	r.Apply(steps)
	for _, i := range steps.Withdraw {
		s.withdraw(i)
	}
	for _, i := range steps.Give {
		_, failing := slices.BinarySearch(r.status.Failing, i)
		s.give(i, failing)
	}
	for _, state := range steps.Take {
		s.take(r, state)
	}
	return steps
}
