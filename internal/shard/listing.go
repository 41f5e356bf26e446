package shard

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm/driver"
)

// Group describes a shard group for display.
type Group struct {
	Name   string
	Shards int // as the oldest member has it, or the length of Names
	// Named reports that the shards are indexes into Names. That has only the held shards,
	// because the list is not in the store.
	Named bool
	Names []string
	// Members are listed oldest first. Then come those whose membership has ended while
	// they still hold shards, and those that wait to join.
	Members []Member
	Unowned []int // ascending
}

// Member describes a member of a [Group].
type Member struct {
	ID            string
	Leaving       bool  // it is handing its shards over, or its membership has ended
	Shards        []int // those that it holds, ascending
	Waiting       bool  // it must stay up for a while before it joins
	Failing       bool  // all its shards fail, or have been passed on for that reason
	FailingShards []int // those of Shards that are known to fail
}

// State returns "active", "leaving", "failing" or "waiting".
func (m Member) State() string {
	switch {
	case m.Leaving:
		return "leaving"
	case m.Failing:
		return "failing"
	case m.Waiting:
		return "waiting"
	}
	return "active"
}

// ShardName returns the name of a shard, or its number.
func (g Group) ShardName(shard int) string {
	if g.Named {
		return g.Names[shard]
	}
	return strconv.Itoa(shard)
}

// Ranges returns the names of ascending shards, or ranges of their numbers such as "0-3".
func (g Group) Ranges(shards []int) []string {
	var ranges []string
	for len(shards) > 0 {
		n := 1
		for !g.Named && n < len(shards) && shards[n] == shards[0]+n {
			n++
		}
		text := g.ShardName(shards[0])
		if n > 1 {
			text += "-" + g.ShardName(shards[n-1])
		}
		ranges = append(ranges, text)
		shards = shards[n:]
	}
	return ranges
}

// Groups returns the groups that have a member in a listing, sorted by name. A shard
// that the listing omits counts as unowned.
func Groups(list []driver.KeyInfo) []Group {
	holders := make(map[string]Name)
	for _, info := range list {
		if len(info.Holders) > 0 {
			holders[info.Key] = NameOf(info.Holders[0].Owner)
		}
	}
	var groups []Group
	for _, info := range list {
		name, ok := strings.CutSuffix(info.Key, membersSuffix)
		if !ok {
			continue
		}
		if roster := ReadRoster(&info); len(roster) > 0 {
			g := describe(name, roster, holders)
			for _, e := range ReadWaiting(&info) {
				g.Members = append(g.Members, Member{ID: e.Name.ID(), Waiting: true})
			}
			groups = append(groups, g)
		}
	}
	slices.SortFunc(groups, func(a, b Group) int { return cmp.Compare(a.Name, b.Name) })
	return groups
}

// describe describes one group. holders has the holder of each key.
func describe(name string, roster Roster, holders map[string]Name) Group {
	g := Group{Name: name, Shards: roster[0].Shards}
	if g.Shards == Named {
		g.Named = true
		g.Names = heldNames(name, holders)
		g.Shards = len(g.Names)
	}
	index := make(map[Name]int)
	for i, e := range roster {
		index[e.Name] = i
		g.Members = append(g.Members, Member{ID: e.Name.ID(), Leaving: e.Leaving, Failing: e.Failing})
	}
	for shard := range g.Shards {
		holder := holders[NamedKey(name, g.ShardName(shard))]
		if holder == "" {
			g.Unowned = append(g.Unowned, shard)
			continue
		}
		i, ok := index[holder]
		if !ok {
			i = len(g.Members)
			index[holder] = i
			g.Members = append(g.Members, Member{ID: holder.ID(), Leaving: true})
		}
		g.Members[i].Shards = append(g.Members[i].Shards, shard)
		if roster.Fails(holder, g.ShardName(shard)) {
			g.Members[i].FailingShards = append(g.Members[i].FailingShards, shard)
		}
	}
	return g
}

// heldNames returns the sorted names of a group's shards that a member holds.
func heldNames(group string, holders map[string]Name) []string {
	var names []string
	prefix := NamedKey(group, "")
	for key, holder := range holders {
		if name, ok := strings.CutPrefix(key, prefix); ok && holder != "" {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// HasMembers reports whether a key is the [MembersKey] of a group that has a member.
func HasMembers(info driver.KeyInfo) bool {
	return strings.HasSuffix(info.Key, membersSuffix) && len(ReadRoster(&info)) > 0
}
