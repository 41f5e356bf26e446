package dlm

import (
	"time"

	"github.com/go-dlm/dlm/internal/shard"
)

// listChangePolls is how long after a change of the list the members with the smallest shares
// have the first choice of its new shards.
const listChangePolls = 2

// shardRound is what a member knows during one poll. It identifies shards by their index in the list.
type shardRound struct {
	shard.View
	roster shard.Roster
	status shard.Status
	fails  bool // the member as a whole is failing
	// The planner must not see the shards that the member is giving up, or those that it has
	// asked for because they are on offer.
	ending, accepted map[int]bool
}

func (r *shardRound) hasTask(i int) bool {
	return r.Held[i] || r.Waiting[i] || r.ending[i] || r.accepted[i]
}

// newRound returns what the member knows without reading a shard. The member must be in the roster.
func (s *shardMember) newRound(roster shard.Roster) *shardRound {
	cfg := &s.g.cfg
	self := roster.Index(s.name)
	r := &shardRound{roster: roster}
	r.Self = s.name
	s.sortTasks(r)

	r.status = s.work.status(s.list, roster, r.Held)
	r.Failed, r.Avoided = r.status.Failed, r.status.Avoided
	r.fails = r.status.MemberFails(len(r.Held) + len(r.Waiting))
	roster[self].Failing = r.fails // its mark is a poll behind
	r.Quotas = s.divide(roster.Sharing(s.g.shards))
	r.Withheld = max(r.Quotas[s.name]-s.shareLimit(r), 0)

	isNew := time.Since(s.lock.AcquiredAt) < cfg.BalanceDelay
	r.Cautious = isNew && roster.MayBeRestarting(self, cfg.PollInterval, s.lock.TTL)
	r.Patient = isNew
	r.Tolerant = !s.listChanged.IsZero()
	return r
}

// sortTasks records the state of each task in the round.
func (s *shardMember) sortTasks(r *shardRound) {
	r.Held, r.Waiting = make(map[int]bool), make(map[int]bool)
	r.ending, r.accepted = make(map[int]bool), make(map[int]bool)
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, t := range s.tasks {
		switch i := s.list.Index(name); {
		case i < 0:
		case t.ending:
			r.ending[i] = true
		case t.held:
			r.Held[i] = true
		case t.offered && s.staying.Err() == nil:
			r.accepted[i] = true
		default:
			r.Waiting[i] = true
		}
	}
}

func (s *shardMember) divide(members []shard.Name) shard.Quotas {
	shards := len(s.list.Names)
	return shard.Divide(shards, shard.Rank(s.g.name, shards, members))
}

// shareLimit returns how many shards the member may have for now, whatever its quota.
func (s *shardMember) shareLimit(r *shardRound) int {
	// It takes the shares of failing members only as far as its own shards work. Otherwise a
	// member that joins during an outage would get all shards.
	ownShare := s.divide(r.roster.Staying(s.g.shards))[s.name]
	limit := max(ownShare, len(r.Held)+r.status.Working, 1)
	if len(r.Quotas) > 0 && time.Since(s.listChanged) < listChangePolls*s.g.cfg.PollInterval {
		return min(limit, len(s.list.Names)/len(r.Quotas))
	}
	return limit
}
