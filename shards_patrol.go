package dlm

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/go-dlm/dlm/internal/shard"
)

const (
	// patrolReads is how many shards a whole group at rest reads per poll interval.
	patrolReads = 2
	// patrolAfterPolls is how long a new member leaves the patrol to the others.
	patrolAfterPolls = 5
	// vacantPolls is how long free shards are left to the members whose quotas include them.
	vacantPolls = 2
	// vacantRoundTrips is added to that. It is what those members need to find and acquire a shard.
	vacantRoundTrips = 8
)

// shardVacancies is a member's progress in finding shards that stay without an owner.
type shardVacancies struct {
	credit float64 // reads that the patrol may make

	free     []string  // the shards that the member has found free, and watches
	since    time.Time // when it read them
	complete bool      // they are the result of reading all shards
}

// patrol takes shards that stay free, whatever the quotas say. They belong to a member that
// hangs or has died, or that has another list.
//
// It samples single shards. If one stays free, it reads all. If none of the free ones is then
// taken for a while, nobody is working through them, and this member takes some.
func (s *shardMember) patrol(ctx context.Context, r *shardRound) {
	v := &s.vacancies
	if len(v.free) == 0 {
		v.complete = false
		s.watch(s.readFree(ctx, r, s.sample(r)))
		return
	}
	if time.Since(v.since) < s.vacancyTimeout(r) {
		return
	}
	var watched []int
	for _, name := range v.free {
		if i := s.list.Index(name); i >= 0 {
			watched = append(watched, i)
		}
	}
	free := s.readFree(ctx, r, watched)
	switch {
	case len(free) < len(watched):
	case !v.complete:
		v.complete = true
		free = s.readFree(ctx, r, rand.Perm(len(s.list.Names)))
	default:
		// Leave some, for other members that have found them too.
		n := min(max(len(free)/2, len(r.Held)/2, 1), len(free))
		for _, state := range free[:n] {
			s.take(r, state)
		}
		free = free[n:]
	}
	s.watch(free)
}

// sample returns the shard that the patrol reads in this poll, if any.
func (s *shardMember) sample(r *shardRound) []int {
	if time.Since(s.lock.AcquiredAt) < patrolAfterPolls*s.g.cfg.PollInterval || len(s.list.Names) == 0 {
		return nil
	}
	// Dead members do not patrol, so a member with more than an equal share reads more.
	part := max(1/float64(len(r.roster)), float64(len(r.Held))/float64(len(s.list.Names)))
	v := &s.vacancies
	v.credit += min(patrolReads*part, 1)
	if v.credit < 1 {
		return nil
	}
	v.credit--
	candidates, settled := s.otherShards(r)
	if len(candidates) == 0 || len(settled) > 0 && rand.N(4) == 0 {
		candidates = settled
	}
	return candidates[:min(len(candidates), 1)]
}

// vacancyTimeout returns how long the member watches free shards. Members that are healthy and
// have no more than their quota act first.
func (s *shardMember) vacancyTimeout(r *shardRound) time.Duration {
	poll := s.g.cfg.PollInterval
	timeout := vacantPolls*poll - poll/2 // between two polls, so that their jitter does not matter
	timeout += vacantRoundTrips * s.responses.Slowest()
	switch {
	case r.fails:
		return 4 * timeout
	case r.Room() < 0:
		return 2 * timeout
	}
	return timeout
}

func (s *shardMember) readFree(ctx context.Context, r *shardRound, shards []int) []shard.State {
	states, _ := s.readShards(ctx, shards, r.Quotas)
	return slices.DeleteFunc(states, func(state shard.State) bool { return !state.Free })
}

func (s *shardMember) watch(free []shard.State) {
	v := &s.vacancies
	v.since = time.Now()
	v.free = nil
	for _, state := range free {
		v.free = append(v.free, s.list.Names[state.Shard])
	}
}
