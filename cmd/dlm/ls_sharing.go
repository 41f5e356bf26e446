package main

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/internal/shard"
	"github.com/go-dlm/dlm/internal/sharing"
)

// sharedWork is the pools and the shard groups in a listing.
type sharedWork struct {
	pools  []sharing.Pool
	groups []shard.Group
}

// findSharedWork examines the listing of all keys with a prefix.
func findSharedWork(list []dlm.LockInfo, prefix string) sharedWork {
	// The shards that the prefix hides would seem to have no owner.
	groups := slices.DeleteFunc(shard.Groups(list), func(g shard.Group) bool { return !strings.HasPrefix(g.Name+"/", prefix) })
	return sharedWork{pools: sharing.Pools(list), groups: groups}
}

// write prints a table of the pools and one of the groups, each only if there are any.
func (s sharedWork) write(w io.Writer) error {
	var b strings.Builder
	if len(s.pools) > 0 {
		b.WriteByte('\n')
		writePools(&b, s.pools)
	}
	if len(s.groups) > 0 {
		b.WriteByte('\n')
		writeGroups(&b, s.groups)
	}
	_, err := io.WriteString(w, b.String())
	return err
}

func writePools(b *strings.Builder, pools []sharing.Pool) {
	t := newTable(b, "POOL", "ITEM", "HOLDER", "STATE")
	for _, p := range pools {
		for _, item := range p.Items {
			state := "in use"
			if item.OutOfService {
				state = "out of service"
			}
			t.row(display.Quote(p.Name), display.Quote(item.Name), display.Quote(item.Holder), state)
		}
		if p.Waiting > 0 {
			t.row(display.Quote(p.Name), "-", "-", fmt.Sprintf("%d waiting", p.Waiting))
		}
	}
	_ = t.flush() // a Builder does not fail
}

func writeGroups(b *strings.Builder, groups []shard.Group) {
	t := newTable(b, "GROUP", "MEMBER", "STATE", "COUNT", "SHARDS")
	for _, g := range groups {
		row := func(member, state string, shards []int) {
			t.row(display.Quote(g.Name), member, state, fmt.Sprintf("%d/%d", len(shards), g.Shards), formatShards(g, shards))
		}
		for _, m := range g.Members {
			if m.Failing || len(m.FailingShards) == 0 {
				row(display.Quote(m.ID), m.State(), m.Shards)
				continue
			}
			working := slices.DeleteFunc(slices.Clone(m.Shards), func(n int) bool { return slices.Contains(m.FailingShards, n) })
			row(display.Quote(m.ID), m.State(), working)
			row(display.Quote(m.ID), "failing", m.FailingShards)
		}
		if len(g.Unowned) > 0 {
			row("-", "unowned", g.Unowned)
		}
	}
	_ = t.flush() // a Builder does not fail
}

// formatShards writes ascending shards as in "0-3,7" or "eu,us", or "-" if there are none.
func formatShards(g shard.Group, shards []int) string {
	if len(shards) == 0 {
		return "-"
	}
	ranges := g.Ranges(shards)
	for i, text := range ranges {
		ranges[i] = display.Quote(text)
	}
	return strings.Join(ranges, ",")
}

// placeJSON says what a key is to a pool or a group. The fields are absent for other keys.
type placeJSON struct {
	Pool      string `json:"pool,omitempty"`
	Item      string `json:"item,omitempty"`
	Group     string `json:"group,omitempty"`
	Shard     *int   `json:"shard,omitempty"`
	ShardName string `json:"shard_name,omitempty"` // in place of Shard, if the shards have names
	Member    string `json:"member,omitempty"`
	Failing   bool   `json:"failing,omitempty"`
}

// places returns the place of each key that has one.
func (s sharedWork) places() map[string]placeJSON {
	places := make(map[string]placeJSON)
	for _, p := range s.pools {
		places[p.Name] = placeJSON{Pool: p.Name}
		for _, key := range p.Queues {
			places[key] = placeJSON{Pool: p.Name}
		}
		for _, item := range p.Items {
			places[item.Key] = placeJSON{Pool: p.Name, Item: item.Name}
		}
	}
	for _, g := range s.groups {
		places[shard.MembersKey(g.Name)] = placeJSON{Group: g.Name}
		for _, m := range g.Members {
			for _, n := range m.Shards {
				place := placeJSON{Group: g.Name, Member: m.ID, Failing: slices.Contains(m.FailingShards, n)}
				if g.Named {
					place.ShardName = g.Names[n]
				} else {
					place.Shard = &n
				}
				places[shard.NamedKey(g.Name, g.ShardName(n))] = place
			}
		}
	}
	return places
}
