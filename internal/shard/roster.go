package shard

import (
	"slices"

	"github.com/go-dlm/dlm/driver"
)

// Entry is one member in a [Roster].
type Entry struct {
	Name    Name
	Shards  int // the size that the member expects the group to have
	Leaving bool
}

// Roster lists the members of a group, oldest first.
type Roster []Entry

// ReadRoster returns the members that hold a group's [MembersKey]. It ignores other holders.
func ReadRoster(info *driver.KeyInfo) Roster {
	var roster Roster
	leaving := make(map[Name]bool)
	for _, h := range info.Holders {
		l := parseLabel(h.Owner)
		if l.shards > 0 {
			roster = append(roster, Entry{Name: l.name, Shards: l.shards})
		}
		if l.leaving {
			leaving[l.name] = true
		}
	}
	for i := range roster {
		roster[i].Leaving = leaving[roster[i].Name]
	}
	return roster
}

// Admission says whether a member may own shards.
type Admission int

const (
	// Admitted members agree with all older members on the number of shards.
	Admitted Admission = iota
	// Undecided members must read the roster again. Either they are not in it, or an older
	// member disagrees with them and with the oldest. That member is about to be refused,
	// unless the oldest leaves first.
	Undecided
	// Refused members disagree with the oldest member.
	Refused
)

// Admit decides on a member. Of two members that disagree, the younger one always finds
// the older one in its roster, so both are never admitted at the same time.
func (r Roster) Admit(name Name) Admission {
	i := slices.IndexFunc(r, func(e Entry) bool { return e.Name == name })
	switch {
	case i < 0:
		return Undecided
	case r[0].Shards != r[i].Shards:
		return Refused
	case slices.ContainsFunc(r[:i], func(e Entry) bool { return e.Shards != r[i].Shards }):
		return Undecided
	}
	return Admitted
}

// Staying returns the members among which this many shards are divided, oldest first.
func (r Roster) Staying(shards int) []Name {
	var names []Name
	for _, e := range r {
		if e.Shards == shards && !e.Leaving {
			names = append(names, e.Name)
		}
	}
	return names
}
