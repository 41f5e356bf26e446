package shard

import (
	"cmp"
	"maps"
	"slices"

	"github.com/go-dlm/dlm/driver"
)

// Quotas says how many shards each staying member should own. Anybody else has no entry.
type Quotas map[Name]int

// Divide returns the quotas of members, which are listed oldest first. They differ by at
// most one, and the oldest members have the larger ones. A join therefore raises no
// other member's quota, and a leave lowers none, so no shard moves needlessly.
func Divide(shards int, members []Name) Quotas {
	quotas := make(Quotas, len(members))
	for i, name := range members {
		quotas[name] = shards / len(members)
		if i < shards%len(members) {
			quotas[name]++
		}
	}
	return quotas
}

// Has reports whether name is a staying member. Its quota can still be zero.
func (q Quotas) Has(name Name) bool {
	_, ok := q[name]
	return ok
}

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
	take := v.available(spare)
	take = take[:min(room, len(take))]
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
// its quota: first those that nobody has asked for, and among equals the lowest.
// Reading more shards can only add to the result.
func (v *View) spare() map[int]bool {
	rank := func(s State) int {
		if s.Successor != "" || v.Waiting[s.Shard] {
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

// available returns the spare shards that nobody has asked for, in the order in which they
// were seen. Those without a staying holder come first, because nobody may be working on them.
func (v *View) available(spare map[int]bool) []State {
	var orphans, surplus []State
	for _, s := range v.Seen {
		own := s.Holder == v.Self || v.Held[s.Shard] || v.Waiting[s.Shard]
		switch {
		case own || !spare[s.Shard] || s.Successor != "":
		case !v.Quotas.Has(s.Holder):
			orphans = append(orphans, s)
		case !v.Patient:
			surplus = append(surplus, s)
		}
	}
	return append(orphans, surplus...)
}
