package dlm

import (
	"context"
	"maps"
	"slices"
	"time"
)

const (
	// maxShardOffers limits the marks of one member. If more of its shards fail, they take
	// turns of offerTurnPolls.
	maxShardOffers = 8
	offerTurnPolls = 10
	// lateOfferPolls is how long a failing member waits for its shards to move with the quotas,
	// before it offers them singly.
	lateOfferPolls = 5
	// outagePolls is how long a member on which nothing works accepts no offer. An outage of
	// the application that ends within that time moves no shard.
	outagePolls = 60
)

// chooseOffers returns the failing shards that the member offers to the others.
func (s *shardMember) chooseOffers(r *shardRound) []int {
	poll, failing := s.g.cfg.PollInterval, r.status.Failing
	limit := maxShardOffers
	if r.fails {
		if r.status.FailingFor < lateOfferPolls*poll {
			return nil
		}
		limit = 1
	}
	if len(failing) <= limit {
		return failing
	}
	turn := int(time.Since(s.lock.AcquiredAt) / (offerTurnPolls * poll))
	first := turn * limit % len(failing)
	return slices.Concat(failing[first:], failing[:first])[:limit]
}

// passOffers gives up the offered shards that have a successor.
func (s *shardMember) passOffers(ctx context.Context, r *shardRound, offers []int) {
	states, _ := s.readShards(ctx, offers, r.Quotas)
	for _, state := range states {
		if state.Successor != "" {
			s.give(state.Shard, true)
		}
	}
}

// acceptOffers asks for the shards that other members offer, and withdraws such requests when
// they are in vain.
func (s *shardMember) acceptOffers(ctx context.Context, r *shardRound) {
	offers := s.list.Offers(r.roster)
	shards := slices.Collect(maps.Keys(r.accepted))
	limit := s.offerLimit(r)
	for i := range offers {
		if len(shards) < limit && !r.hasTask(i) && !r.Avoided[i] {
			shards = append(shards, i)
		}
	}
	states, _ := s.readShards(ctx, shards, r.Quotas)
	for _, state := range states {
		i := state.Shard
		onOffer := offers[i] != "" && offers[i] == state.Holder
		switch {
		case state.Holder == s.name:
		case onOffer && (state.Successor == "" || state.Successor == s.name):
			r.accepted[i] = true
			s.take(r, state)
		default:
			s.withdraw(i)
		}
	}
	r.Withheld += len(r.accepted) // they will count towards the quota
}

// offerLimit returns how many offered shards the member may ask for at a time.
func (s *shardMember) offerLimit(r *shardRound) int {
	switch {
	case !r.Quotas.Has(s.name) || r.Cautious:
		return 0
	case r.status.Working > 0:
		return min(r.status.Working, maxShardOffers)
	case len(r.Held) == 0 && !r.Patient, r.status.FailingFor >= outagePolls*s.g.cfg.PollInterval:
		return 1
	}
	return 0
}
