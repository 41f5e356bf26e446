package shard

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// Entry is one member in a [Roster].
type Entry struct {
	Name   Name
	Shards int           // the size that the member expects the group to have, or Named
	Age    time.Duration // of its membership

	// Each of the other fields is a mark: a further lock of the member on the same key.

	Leaving bool
	Failing bool          // all its shards fail
	Offers  []Digest      // failing shards that it would pass on
	Delay   time.Duration // how long it asks new processes to wait before they join
}

// Roster lists the members of a group, oldest first.
type Roster []Entry

// ReadRoster returns the members that hold a group's [MembersKey]. It ignores other holders.
func ReadRoster(info *driver.KeyInfo) Roster {
	var roster Roster
	marks := make(map[Name][]label)
	for _, h := range info.Holders {
		l := parseLabel(h.Owner)
		if shards := l.shards(); shards != 0 {
			roster = append(roster, Entry{Name: l.name, Shards: shards, Age: h.Held})
		} else {
			marks[l.name] = append(marks[l.name], l)
		}
	}
	for i := range roster {
		for _, l := range marks[roster[i].Name] {
			roster[i].addMark(l)
		}
	}
	return roster
}

func (e *Entry) addMark(l label) {
	digest, isOffer := strings.CutPrefix(l.field, offerField)
	switch {
	case l.field == leavingField:
		e.Leaving = true
	case l.field == failingField:
		e.Failing = true
	case isOffer:
		e.Offers = append(e.Offers, Digest(digest))
	default:
		delay := time.Duration(l.number(delayField, math.MaxInt32)) * time.Millisecond
		e.Delay = max(e.Delay, delay)
	}
}

// Fails reports whether a member is known to fail a shard that it holds.
func (r Roster) Fails(name Name, shard string) bool {
	i := r.Index(name)
	return i >= 0 && (r[i].Failing || slices.Contains(r[i].Offers, DigestOf(shard)))
}

// ReadWaiting returns the processes that wait to become members.
func ReadWaiting(info *driver.KeyInfo) []Entry {
	var waiting []Entry
	for _, h := range info.Holders {
		if IsWaiting(h.Owner) {
			waiting = append(waiting, Entry{Name: NameOf(h.Owner), Age: h.Held})
		}
	}
	return waiting
}

// Index returns the position of a member, or -1.
func (r Roster) Index(name Name) int {
	return slices.IndexFunc(r, func(e Entry) bool { return e.Name == name })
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
	i := r.Index(name)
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

// Staying returns the members with this many shards that are not leaving, oldest first.
func (r Roster) Staying(shards int) []Name {
	var names []Name
	for _, e := range r {
		if e.Shards == shards && !e.Leaving {
			names = append(names, e.Name)
		}
	}
	return names
}

// Sharing returns the members among which the shards are divided, oldest first. Those are the
// healthy ones. If all members fail, the cause is probably outside them, and all keep their shares.
func (r Roster) Sharing(shards int) []Name {
	working := slices.DeleteFunc(slices.Clone(r), func(e Entry) bool { return e.Failing })
	if healthy := working.Staying(shards); len(healthy) > 0 {
		return healthy
	}
	return r.Staying(shards)
}
