// Package memtable is the in-memory [lockrules.Table] of memlock and raftlock. It
// reads no clock, and no result depends on the order of a map.
package memtable

import (
	"cmp"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

type record = lockrules.Record

// Table holds records and their indexes. Call Expire whenever time has passed.
// Methods that only read may run concurrently.
type Table struct {
	LastToken, LastTicket int64

	owners   map[ownerKey]*record
	keys     map[string]*keyIndex
	keyOrder set[string, byName]
	timers   set[*record, byDue]
	parties  map[string]*set[*record, byID] // live tickets
	grants   int
}

var _ lockrules.Table = (*Table)(nil)

type ownerKey struct{ key, owner string }

// keyIndex holds the records of one key.
type keyIndex struct {
	holders  set[*record, byID]
	expiries set[*record, byDue]       // the holders again
	queue    set[*record, byID]        // live tickets
	writers  set[*record, byFallingID] // live exclusive tickets that have a party
	lapsed   set[*record, byID]
}

type (
	byName      struct{}
	byID        struct{}
	byFallingID struct{}
	byDue       struct{} // the order of records in a Raft snapshot
)

func (byName) compare(a, b string) int       { return cmp.Compare(a, b) }
func (byID) compare(a, b *record) int        { return cmp.Compare(a.ID, b.ID) }
func (byFallingID) compare(a, b *record) int { return cmp.Compare(b.ID, a.ID) }

func (byDue) compare(a, b *record) int {
	if c := cmp.Compare(due(a), due(b)); c != 0 {
		return c
	}
	return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(a.Status, b.Status))
}

// due returns the time at which a record leaves its status.
func due(r *record) time.Duration {
	if r.Status == lockrules.Lapsed {
		return r.Expires + r.Life
	}
	return r.Expires
}

// New returns an empty table.
func New() *Table {
	return &Table{
		owners:  make(map[ownerKey]*record),
		keys:    make(map[string]*keyIndex),
		parties: make(map[string]*set[*record, byID]),
	}
}

// Expire removes the records that are due. A live ticket lapses first.
func (t *Table) Expire(now time.Duration) {
	for t.timers.size > 0 && due(t.timers.first()) <= now {
		if r := t.timers.first(); r.Status == lockrules.Waiting {
			lapsed := *r
			lapsed.Status = lockrules.Lapsed
			t.Update(r, lapsed)
		} else {
			t.Delete(r)
		}
	}
}

// NextToken implements [lockrules.Table].
func (t *Table) NextToken() int64 {
	t.LastToken++
	return t.LastToken
}

// NextTicket implements [lockrules.Table].
func (t *Table) NextTicket() int64 {
	t.LastTicket++
	return t.LastTicket
}

// Insert implements [lockrules.Table].
func (t *Table) Insert(r *lockrules.Record) {
	k := t.keys[r.Key]
	if k == nil {
		k = new(keyIndex)
		t.keys[r.Key] = k
		t.keyOrder.put(r.Key, true)
	}
	t.owners[ownerKey{r.Key, r.Owner}] = r
	t.index(k, r, true)
}

// Delete implements [lockrules.Table].
func (t *Table) Delete(r *lockrules.Record) {
	k := t.keys[r.Key]
	t.index(k, r, false)
	delete(t.owners, ownerKey{r.Key, r.Owner})
	if k.holders.size+k.queue.size+k.lapsed.size == 0 {
		delete(t.keys, r.Key)
		t.keyOrder.put(r.Key, false)
	}
}

// Update implements [lockrules.Table].
func (t *Table) Update(r *lockrules.Record, to lockrules.Record) {
	k := t.keys[r.Key]
	t.index(k, r, false)
	*r = to
	t.index(k, r, true)
}

// Renew implements [lockrules.Table].
func (t *Table) Renew(lease driver.Lease, expires time.Duration) bool {
	r := t.Find(lease.Key, lease.Owner)
	if !r.HasToken(lease.Token) {
		return false
	}
	renewed := *r
	renewed.TTL, renewed.Expires = lease.TTL, max(r.Expires, expires)
	t.Update(r, renewed)
	return true
}

// ChangeLimit implements [lockrules.Table].
func (t *Table) ChangeLimit(key string, from, to int) {
	for _, r := range slices.AppendSeq(t.Records(key), t.key(key).lapsed.all()) {
		if r.Limit == from {
			r.Limit = to
		}
	}
}

// index adds r to the sets that it belongs in, or removes it from them.
func (t *Table) index(k *keyIndex, r *record, member bool) {
	t.timers.put(r, member)
	switch r.Status {
	case lockrules.Granted:
		before := k.holders.size
		k.holders.put(r, member)
		k.expiries.put(r, member)
		t.grants += k.holders.size - before
	case lockrules.Lapsed:
		k.lapsed.put(r, member)
	case lockrules.Waiting:
		k.queue.put(r, member)
		if r.Party != "" {
			t.indexParty(k, r, member)
		}
	}
}

func (t *Table) indexParty(k *keyIndex, r *record, member bool) {
	if r.Mode == driver.Exclusive {
		k.writers.put(r, member)
	}
	tickets := t.parties[r.Party]
	if tickets == nil {
		tickets = new(set[*record, byID])
		t.parties[r.Party] = tickets
	}
	if tickets.put(r, member); tickets.size == 0 {
		delete(t.parties, r.Party)
	}
}
