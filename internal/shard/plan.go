package shard

import (
	"cmp"
	"maps"
	"slices"

	"github.com/go-dlm/dlm/driver"
)

// State is what a read of one shard's key has found.
type State struct {
	Shard     int
	Free      bool // nobody holds the key or waits for it
	Holder    Name // empty unless a member of a group holds it
	Successor Name // the first waiter that is a staying member, or empty
}

// ReadState interprets a read of a shard's key.
func ReadState(shard int, info *driver.KeyInfo, quotas Quotas) State {
	s := State{Shard: shard, Free: len(info.Holders)+len(info.Waiters) == 0}
	if len(info.Holders) > 0 {
		s.Holder = NameOf(info.Holders[0].Owner)
	}
	for _, w := range info.Waiters {
		if name := NameOf(w.Owner); quotas.Has(name) {
			s.Successor = name
			break
		}
	}
	return s
}

// View is what one member knows.
type View struct {
	Self   Name
	Quotas Quotas
	// Held has the shards that Self works on, and Waiting those that it has asked for.
	// Neither has a shard that it is giving up.
	Held, Waiting map[int]bool
	// Seen has the shards that Self has read, in any order, and Complete reports that
	// there are no more to read.
	Seen     []State
	Complete bool
	// Patient makes Self take no shard from a staying member.
	Patient bool
	// Cautious makes Self take no free shard; see [Roster.MayBeRestarting].
	Cautious bool
	// Tolerant makes Self take a shard from a staying member only if that one has at least two
	// more. After a change of the list, the larger shares need not be where the quotas put them.
	Tolerant bool
	// Withheld is how much of its quota Self leaves unfilled for now.
	Withheld int
	// Failed has the shards that Self has passed on because they failed, and Avoided those
	// among them that it must not ask for yet. Self keeps their places open and later asks for
	// the same shards, so that a failure moves no other shard.
	Failed, Avoided map[int]bool
}

// Room returns how many more shards Self should hold. It is negative above the quota.
func (v *View) Room() int { return v.Quotas[v.Self] - len(v.Held) }

// Steps is what a member does next.
type Steps struct {
	Take     []State // ask for these shards
	Withdraw []int   // stop waiting for these
	Give     []int   // stop working on these, and release them to their successors
	// Done reports that reading more shards would add no step.
	Done bool
}

// Plan returns a member's next steps. Two rules keep the moves to a minimum, however
// stale or partial the view is: a member asks for shards only up to its quota, and gives
// them up only down to its quota, and only to a successor.
//
// A member that is at its quota is done without having read a shard.
func Plan(v *View) Steps {
	room := v.Room()
	if room < 0 {
		give := v.requested(-room)
		return Steps{Give: give, Withdraw: slices.Sorted(maps.Keys(v.Waiting)), Done: len(give) == -room}
	}
	spare := v.spare()
	withdraw, undecided := v.reviewWaiting(spare, room)
	room -= len(v.Waiting) - len(withdraw)
	room = max(room-v.Withheld, 0)
	take, surplus := v.available(spare)
	take = take[:min(room, len(take))]
	share := len(v.Held) + len(v.Waiting) - len(withdraw) + len(take)
	take = append(take, v.chooseSurplus(surplus, share, room-len(take)-len(v.Avoided))...)
	return Steps{Take: take, Withdraw: withdraw, Done: len(take) == room && !undecided}
}

// Apply updates the view for steps that have been taken.
func (v *View) Apply(steps Steps) {
	for _, shard := range steps.Withdraw {
		delete(v.Waiting, shard)
	}
	for _, shard := range steps.Give {
		delete(v.Held, shard)
	}
	for _, s := range steps.Take {
		v.Waiting[s.Shard] = true
	}
}

// requested returns up to limit held shards that have a successor. It chooses the highest,
// as the successors expect; see spare.
func (v *View) requested(limit int) []int {
	var shards []int
	for _, s := range v.Seen {
		if v.Held[s.Shard] && s.Successor != "" {
			shards = append(shards, s.Shard)
		}
	}
	slices.Sort(shards)
	return shards[max(len(shards)-limit, 0):]
}

// spare returns the seen shards that no holder will keep. A holder keeps shards up to
// its quota: last those that somebody has asked for, before them those that have failed on
// Self, and among equals the lowest.
// Reading more shards can only add to the result.
func (v *View) spare() map[int]bool {
	rank := func(s State) int {
		if s.Successor != "" || v.Waiting[s.Shard] {
			return 2*MaxShards + s.Shard
		}
		if v.Failed[s.Shard] {
			return MaxShards + s.Shard
		}
		return s.Shard
	}
	byRank := slices.Clone(v.Seen)
	slices.SortFunc(byRank, func(a, b State) int { return cmp.Compare(rank(a), rank(b)) })
	spare, kept := make(map[int]bool), make(map[Name]int)
	for _, s := range byRank {
		if kept[s.Holder] < v.Quotas[s.Holder] {
			kept[s.Holder]++
		} else {
			spare[s.Shard] = true
		}
	}
	return spare
}

// reviewWaiting returns the requests that are in vain or exceed room. It also reports
// whether more shards must be read to decide on one of the others.
func (v *View) reviewWaiting(spare map[int]bool, room int) (withdraw []int, undecided bool) {
	seen := make(map[int]State, len(v.Waiting))
	for _, s := range v.Seen {
		if v.Waiting[s.Shard] {
			seen[s.Shard] = s
		}
	}
	for _, shard := range slices.Sorted(maps.Keys(v.Waiting)) {
		s := seen[shard]
		granted := s.Holder == v.Self
		overtaken := !granted && s.Successor != "" && s.Successor != v.Self
		coming := granted || spare[shard]
		if room == 0 || overtaken || !coming && v.Complete {
			withdraw = append(withdraw, shard)
			continue
		}
		room--
		undecided = undecided || !coming
	}
	return withdraw, undecided
}

// available returns the spare shards that Self may ask for, in the order in which they were
// seen. Orphans have no staying holder.
func (v *View) available(spare map[int]bool) (orphans, surplus []State) {
	for _, s := range v.Seen {
		own := s.Holder == v.Self || v.Held[s.Shard] || v.Waiting[s.Shard]
		switch {
		case own || !spare[s.Shard] || s.Successor != "":
		case s.Free && v.Cautious:
		case !s.Free && v.Avoided[s.Shard]:
		case !v.Quotas.Has(s.Holder):
			orphans = append(orphans, s)
		case !v.Patient:
			surplus = append(surplus, s)
		}
	}
	return orphans, surplus
}

// chooseSurplus returns up to limit of the shards that staying members have above their
// quotas. share is the number of shards that Self has without them.
func (v *View) chooseSurplus(surplus []State, share, limit int) []State {
	shares := make(map[Name]int)
	for _, s := range v.Seen {
		if s.Successor == "" && !v.Waiting[s.Shard] {
			shares[s.Holder]++
		}
	}
	var failed, others, chosen []State
	for _, s := range surplus {
		if v.Failed[s.Shard] {
			failed = append(failed, s)
		} else if v.Complete || len(v.Failed) == 0 && !v.Tolerant { // otherwise a failed or a new shard may still turn up
			others = append(others, s)
		}
	}
	if v.Tolerant {
		others = largestFirst(others, shares)
	}
	for _, s := range append(failed, others...) {
		uneven := shares[s.Holder] >= share+len(chosen)+2
		if len(chosen) < limit && (uneven || !v.Tolerant) {
			chosen = append(chosen, s)
			shares[s.Holder]--
		}
	}
	return chosen
}

// largestFirst sorts shards so that each is taken from the member that has the most by then.
func largestFirst(states []State, shares map[Name]int) []State {
	remaining := maps.Clone(shares)
	size := make(map[int]int, len(states))
	for _, s := range states {
		size[s.Shard] = remaining[s.Holder]
		remaining[s.Holder]--
	}
	return slices.SortedFunc(slices.Values(states), func(a, b State) int { return cmp.Compare(size[b.Shard], size[a.Shard]) })
}
