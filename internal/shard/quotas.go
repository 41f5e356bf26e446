package shard

import (
	"cmp"
	"slices"
)

// smallShare is the share below which one more shard adds much to a member's load.
const smallShare = 3

// Quotas says how many shards each staying member should own. Anybody else has no entry.
type Quotas map[Name]int

// Divide returns the quotas of members, which are in the order of [Rank]. They differ by at
// most one, and the first members have the larger ones. A join therefore raises no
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

// Rank returns members, which are listed oldest first, in the order in which they get the
// remainder of the division. The order of age needs the fewest moves. But it would give the
// oldest worker the only shard of every small group, so there the order depends on the group's name.
func Rank(group string, shards int, members []Name) []Name {
	if shards >= smallShare*len(members) {
		return members
	}
	digests := make(map[Name]Digest, len(members))
	for _, name := range members {
		digests[name] = DigestOf(group + " " + name.ID())
	}
	return slices.SortedFunc(slices.Values(members), func(a, b Name) int {
		return cmp.Or(cmp.Compare(digests[a], digests[b]), cmp.Compare(a, b))
	})
}
