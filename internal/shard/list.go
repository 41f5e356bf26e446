package shard

import (
	"slices"
	"strconv"
	"sync"
)

// List is the shards of a group as one member knows them. It is immutable. The planner
// identifies a shard by its index in Names.
type List struct {
	Names []string

	byName   map[string]int
	byDigest func() map[Digest]int // computed when a shard first fails
}

// Numbers returns the list of a group with n numbered shards.
func Numbers(n int) *List {
	names := make([]string, n)
	for i := range names {
		names[i] = strconv.Itoa(i)
	}
	return newList(names)
}

// ListOf returns the list of a group with named shards. Their order and duplicates do not matter.
func ListOf(names []string) *List {
	return newList(slices.Compact(slices.Sorted(slices.Values(names))))
}

func newList(names []string) *List {
	l := &List{Names: names, byName: make(map[string]int, len(names))}
	for i, name := range names {
		l.byName[name] = i
	}
	l.byDigest = sync.OnceValue(func() map[Digest]int {
		indexes := make(map[Digest]int, len(names))
		for i, name := range names {
			indexes[DigestOf(name)] = i
		}
		return indexes
	})
	return l
}

// Index returns the index of a shard, or -1.
func (l *List) Index(name string) int {
	if i, ok := l.byName[name]; ok {
		return i
	}
	return -1
}

// Offers returns the member that offers a shard, for each shard of the list that is on offer.
func (l *List) Offers(r Roster) map[int]Name {
	offers := make(map[int]Name)
	for _, e := range r {
		for _, digest := range e.Offers {
			if i, ok := l.byDigest()[digest]; ok {
				offers[i] = e.Name
			}
		}
	}
	return offers
}
