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
	Shards int // as the oldest member has it
	// Members are listed oldest first. Last come those whose membership has ended while
	// they still hold shards.
	Members []Member
	Unowned []int // ascending
}

// Member describes a member of a [Group].
type Member struct {
	ID      string
	Leaving bool  // it is handing its shards over, or its membership has ended
	Shards  []int // those that it holds, ascending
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
			groups = append(groups, describe(name, roster, holders))
		}
	}
	slices.SortFunc(groups, func(a, b Group) int { return cmp.Compare(a.Name, b.Name) })
	return groups
}

// describe describes one group. holders has the holder of each key.
func describe(name string, roster Roster, holders map[string]Name) Group {
	g := Group{Name: name, Shards: roster[0].Shards}
	index := make(map[Name]int)
	for i, e := range roster {
		index[e.Name] = i
		g.Members = append(g.Members, Member{ID: e.Name.ID(), Leaving: e.Leaving})
	}
	for shard := range g.Shards {
		holder := holders[Key(name, shard)]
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
	}
	return g
}

// GroupOf returns the group whose members hold a key: its [MembersKey], or one of its shards.
func GroupOf(info driver.KeyInfo) (name string, ok bool) {
	if name, ok := strings.CutSuffix(info.Key, membersSuffix); ok {
		return name, len(ReadRoster(&info)) > 0
	}
	i := strings.LastIndex(info.Key, shardsInfix)
	if i < 0 || len(info.Holders) == 0 || NameOf(info.Holders[0].Owner) == "" {
		return "", false
	}
	_, err := strconv.ParseUint(info.Key[i+len(shardsInfix):], 10, 16)
	return info.Key[:i], err == nil
}
