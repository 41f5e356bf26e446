package consullock

import (
	"cmp"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/tickets"
)

// snapshot is a lock's queue at some time. New tickets join at the tail, so even
// an old snapshot has all tickets that can be ahead of one that it contains.
type snapshot struct {
	queue   []*ticket // by create index; never modified
	marker  uint64    // the marker's modify index, or 0 if there is none
	delayed bool      // the delay key exists
	index   uint64    // where a blocking query on the whole lock continues
}

// parseSnapshot decodes a lock's keys. It ignores a foreign key, unless that
// occupies the name of the first ticket.
func parseSnapshot(base string, kvs []*api.KVPair) (snapshot, error) {
	var s snapshot
	for _, kv := range kvs {
		switch name, ok := strings.CutPrefix(kv.Key, base); {
		case !ok:
		case name == delayName:
			s.delayed = true
		case name == markerName:
			s.marker = kv.ModifyIndex
		default:
			if t := parseTicket(name, kv); t != nil {
				s.queue = append(s.queue, t)
			} else if name == lockName {
				return s, problem(ProblemForeign, nil, "key %q is not a dlm record; delete it or use another prefix", kv.Key)
			}
		}
	}
	slices.SortFunc(s.queue, func(a, b *ticket) int { return cmp.Compare(a.create, b.create) })
	return s, nil
}

func (s snapshot) holders() int { return tickets.Holders(s.queue) }

// search returns how many tickets are ahead of t, and whether any version of t is present.
func (s snapshot) search(t *ticket) (ahead int, found bool) {
	ahead, found = slices.BinarySearchFunc(s.queue, t.create, func(t *ticket, create uint64) int { return cmp.Compare(t.create, create) })
	return ahead, found && s.queue[ahead].name == t.name
}

func (s snapshot) contains(t *ticket) bool {
	_, found := s.search(t)
	return found
}

// holds reports whether t is among the holders.
func (s snapshot) holds(t *ticket) bool {
	ahead, found := s.search(t)
	return found && ahead < s.holders()
}

// ownedBy returns an owner's first live ticket, or nil.
func (s snapshot) ownedBy(owner string) *ticket {
	for _, t := range s.queue {
		if t.owner == owner && !t.unknown() && !t.orphaned() {
			return t
		}
	}
	return nil
}

// admits reports whether a new ticket would hold the lock at once.
func (s snapshot) admits(kind tickets.Kind) bool {
	return s.with(&ticket{Kind: kind}).holders() > len(s.queue)
}

// with adds a wait/ ticket that was created directly after the snapshot's last one.
func (s snapshot) with(t *ticket) snapshot {
	s.queue, s.marker = append(slices.Clip(s.queue), t), t.create
	return s
}

// without removes tickets that have been deleted.
func (s snapshot) without(deleted ...*ticket) snapshot {
	s.queue = slices.Clone(s.queue)
	for _, t := range deleted {
		if i, found := s.search(t); found {
			s.queue = slices.Delete(s.queue, i, i+1)
		}
	}
	return s
}

// lostError describes the loss of a lease that is not in the snapshot.
func (s snapshot) lostError(lease driver.Lease) error {
	if len(s.queue) > 0 && !s.queue[0].orphaned() {
		return storeerr.Lost(lease, driver.ReasonTaken)
	}
	return storeerr.Lost(lease, driver.ReasonGone)
}

// checkFormat returns an error if a record has an unknown format.
func checkFormat(queue []*ticket) error {
	if i := slices.IndexFunc(queue, (*ticket).unknown); i >= 0 {
		return problem(ProblemFormat, nil,
			"key %q is not in format %d; upgrade dlm, or use another prefix if another program wrote it", queue[i].name, formatVersion)
	}
	return nil
}
