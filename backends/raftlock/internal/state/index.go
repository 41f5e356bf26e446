package state

import (
	"cmp"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// status tells grants from tickets. The values are stored.
type status uint8

const (
	granted status = iota
	waiting
	// A lapsed ticket is skipped, but keeps its place for one more life in case
	// its waiter was only slow.
	lapsed
)

// record is the grant or ticket of one owner on one key.
type record struct {
	key                   *keyState
	owner, manager, party string
	id                    int64 // token of a grant, number of a ticket
	status                status
	mode                  driver.Mode
	limit                 int
	ttl, life             time.Duration
	since, expires        time.Duration // log time
}

type ownerKey struct {
	key   *keyState
	owner string
}

// due is the time at which the record leaves its status.
func (r *record) due() time.Duration {
	if r.status == lapsed {
		return r.expires + r.life
	}
	return r.expires
}

func (r *record) lease() driver.Lease {
	return driver.Lease{Key: r.key.name, Owner: r.owner, Token: r.id, TTL: r.ttl, Mode: r.mode}
}

type order func(a, b *record) int

func byID(a, b *record) int { return cmp.Compare(a.id, b.id) }

func byDue(a, b *record) int {
	if c := cmp.Compare(a.due(), b.due()); c != 0 {
		return c
	}
	return cmp.Or(byID(a, b), cmp.Compare(a.status, b.status))
}

// sorted is an ordered set. Unlike a B-tree it gives the rank of a record, which
// is a waiter's position. Changes at either end move no other element.
type sorted []*record

func (s sorted) rank(r *record, by order) int {
	i, _ := slices.BinarySearchFunc(s, r, by)
	return i
}

func (s sorted) with(r *record, by order) sorted { return slices.Insert(s, s.rank(r, by), r) }

func (s sorted) without(r *record, by order) sorted {
	if len(s) == 1 {
		return nil
	}
	if i := s.rank(r, by); i > 0 {
		return slices.Delete(s, i, i+1)
	}
	s[0] = nil
	return s[1:]
}

// keyState indexes the records of one key, by id unless noted.
type keyState struct {
	name     string
	holders  sorted
	expiries sorted // the holders, by due time
	queue    sorted // live tickets
	writers  sorted // live exclusive tickets that have a party
	lapsed   sorted
}

// openKey finds or creates a key. Call closeKey after changing it.
func (m *Machine) openKey(name string) *keyState {
	k := m.keys[name]
	if k == nil {
		k = &keyState{name: name}
		m.keys[name] = k
		m.keyOrder.ReplaceOrInsert(name)
	}
	return k
}

// closeKey deletes a key that has no records.
func (m *Machine) closeKey(k *keyState) {
	if len(k.holders)+len(k.queue)+len(k.lapsed) == 0 {
		delete(m.keys, k.name)
		m.keyOrder.Delete(k.name)
	}
}

func (m *Machine) insert(r *record) {
	m.owners[ownerKey{r.key, r.owner}] = r
	m.timers.ReplaceOrInsert(r)
	m.updateSets(r, sorted.with)
	if r.status == granted {
		m.grants++
	}
}

func (m *Machine) remove(r *record) {
	delete(m.owners, ownerKey{r.key, r.owner})
	m.timers.Delete(r)
	m.updateSets(r, sorted.without)
	if r.status == granted {
		m.grants--
	}
}

// updateSets applies update to each sorted set that r belongs in.
func (m *Machine) updateSets(r *record, update func(sorted, *record, order) sorted) {
	switch k := r.key; r.status {
	case granted:
		k.holders = update(k.holders, r, byID)
		k.expiries = update(k.expiries, r, byDue)
	case lapsed:
		k.lapsed = update(k.lapsed, r, byID)
	case waiting:
		k.queue = update(k.queue, r, byID)
		if r.party == "" {
			return
		}
		if r.mode == driver.Exclusive {
			k.writers = update(k.writers, r, byID)
		}
		if m.parties[r.party] = update(m.parties[r.party], r, byID); m.parties[r.party] == nil {
			delete(m.parties, r.party)
		}
	}
}

// reschedule changes the expiry of a grant or a live ticket.
func (m *Machine) reschedule(r *record, expires time.Duration) {
	m.timers.Delete(r)
	if r.status == granted {
		r.key.expiries = r.key.expiries.without(r, byDue)
	}
	r.expires = expires
	m.timers.ReplaceOrInsert(r)
	if r.status == granted {
		r.key.expiries = r.key.expiries.with(r, byDue)
	}
}

// limit returns the limit in force, ignoring one ticket. It is 0 for an unused key.
func (k *keyState) limit(ignore *record) int {
	if len(k.holders) > 0 {
		return k.holders[0].limit
	}
	for _, t := range k.queue {
		if t != ignore {
			return t.limit
		}
	}
	return 0
}

// admits reports whether a ticket can be granted beside the present holders,
// which all have the same mode.
func (k *keyState) admits(t *record) bool {
	if len(k.holders) == 0 {
		return true
	}
	return k.holders[0].mode == t.mode && (t.mode == driver.Shared || len(k.holders) < t.limit)
}
