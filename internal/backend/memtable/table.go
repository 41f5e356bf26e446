// Package memtable is the in-memory [lockrules.Table] of memlock and raftlock. It
// reads no clock, and no result depends on the order of a map. No call scans the
// records of a key or a party, unless it returns them.
package memtable

import (
	"cmp"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

type record = lockrules.Record

// Table holds records and their indexes. Call Expire whenever time has passed.
// Size, LastExpiry, List and Records may run concurrently.
type Table struct {
	LastToken, LastTicket int64
	// OnExpiry, if not nil, receives each grant that Expire is about to remove.
	OnExpiry func(*lockrules.Record)

	owners   map[ownerKey]*record
	keys     map[string]*keyIndex
	keyOrder set[string, byName] // keys that have a grant or a live ticket
	timers   set[*record, byDue]
	grants   int
	copies   []*Copy // in progress

	parties map[string]*set[*record, byID]           // live tickets
	readers map[ownerKey]*reader                     // by key and party
	reading map[string]*set[*reader, byFallingBound] // by party
}

var _ lockrules.Table = (*Table)(nil)

type ownerKey struct{ key, owner string }

// keyIndex holds the records of one key.
type keyIndex struct {
	holders  set[*record, byID]
	expiries set[*record, byDue] // the holders again
	queue    set[*record, byID]  // live tickets
	lapsed   set[*record, byID]
	parties  *partyIndex // nil until a record needs it
	// limit is that of all grants and live tickets. After ChangeLimit, their
	// records are corrected when they are read.
	limit  int
	listed bool // in Table.keyOrder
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
		readers: make(map[ownerKey]*reader),
		reading: make(map[string]*set[*reader, byFallingBound]),
	}
}

// Expire removes the records that are due. A live ticket lapses first.
func (t *Table) Expire(now time.Duration) {
	for t.timers.size > 0 && due(t.timers.first()) <= now {
		if r := t.timers.first(); r.Status == lockrules.Waiting {
			lapsed := *t.current(r)
			lapsed.Status = lockrules.Lapsed
			t.Update(r, lapsed)
		} else {
			if t.OnExpiry != nil && r.Status == lockrules.Granted {
				t.OnExpiry(t.current(r))
			}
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
	}
	t.owners[ownerKey{r.Key, r.Owner}] = r
	t.index(k, r, true)
	t.updateListing(k, r.Key)
}

// Delete implements [lockrules.Table].
func (t *Table) Delete(r *lockrules.Record) {
	t.preserve(r)
	k := t.keys[r.Key]
	t.index(k, r, false)
	delete(t.owners, ownerKey{r.Key, r.Owner})
	if k.holders.size+k.queue.size+k.lapsed.size == 0 {
		delete(t.keys, r.Key)
	}
	t.updateListing(k, r.Key)
}

// Update implements [lockrules.Table].
func (t *Table) Update(r *lockrules.Record, to lockrules.Record) {
	t.preserve(r)
	k := t.keys[r.Key]
	t.index(k, r, false)
	*r = to
	t.index(k, r, true)
	t.updateListing(k, r.Key)
}

func (t *Table) updateListing(k *keyIndex, key string) {
	if live := k.holders.size+k.queue.size > 0; live != k.listed {
		k.listed = live
		t.keyOrder.put(key, live)
	}
}

// Renew implements [lockrules.Table].
func (t *Table) Renew(lease driver.Lease, expires time.Duration) bool {
	r := t.Find(lease.Key, lease.Owner)
	if !r.HasToken(lease.Token) {
		return false
	}
	t.preserve(r)
	k := t.keys[r.Key]
	t.timers.put(r, false)
	k.expiries.put(r, false)
	r.TTL, r.Expires = lease.TTL, max(r.Expires, expires)
	t.timers.put(r, true)
	k.expiries.put(r, true)
	return true
}

// ChangeLimit implements [lockrules.Table]. It visits the lapsed tickets, whose
// limits can differ.
func (t *Table) ChangeLimit(key string, from, to int) {
	k := t.key(key)
	if k.limit == from {
		t.preserveLimit(key, from)
		k.limit = to
	}
	for r := range k.lapsed.all() {
		if r.Limit == from {
			t.preserve(r)
			r.Limit = to
		}
	}
}

// limitOf returns a record's limit. A limit of 1 never changes.
func (t *Table) limitOf(r *record) int {
	if r.Limit == 1 || r.Status == lockrules.Lapsed {
		return r.Limit
	}
	return t.keys[r.Key].limit
}

// current corrects the limit of r, which may be nil, and returns r.
func (t *Table) current(r *record) *record {
	if r != nil {
		r.Limit = t.limitOf(r)
	}
	return r
}

// index adds r to the sets that it belongs in, or removes it from them.
func (t *Table) index(k *keyIndex, r *record, member bool) {
	t.timers.put(r, member)
	if member && r.Status != lockrules.Lapsed {
		k.limit = r.Limit
	}
	switch r.Status {
	case lockrules.Granted:
		before := k.holders.size
		k.holders.put(r, member)
		k.expiries.put(r, member)
		t.grants += k.holders.size - before
		if r.Party != "" && r.Mode == driver.Shared {
			t.indexReader(k, r, member)
		}
	case lockrules.Lapsed:
		k.lapsed.put(r, member)
	case lockrules.Waiting:
		k.queue.put(r, member)
		if r.Party != "" {
			t.indexTicket(k, r, member)
		}
	}
}
