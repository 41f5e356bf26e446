package memtable

import (
	"cmp"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

var unusedKey keyIndex

// key returns a key's index for reading.
func (t *Table) key(name string) *keyIndex { return cmp.Or(t.keys[name], &unusedKey) }

// Size counts the contents of a table.
type Size struct {
	Grants, Tickets, Keys int
	Parties               int // that have a live ticket
}

// Size returns the table's size.
func (t *Table) Size() Size {
	return Size{Grants: t.grants, Tickets: len(t.owners) - t.grants, Keys: len(t.keys), Parties: len(t.parties)}
}

// Copy returns all records, ordered by when they are due.
func (t *Table) Copy() []lockrules.Record {
	records := make([]record, 0, t.timers.size)
	for r := range t.timers.all() {
		records = append(records, *r)
	}
	return records
}

// List describes up to limit keys; see [driver.Inspector].
func (t *Table) List(prefix, after string, limit int, now time.Duration) (list []driver.KeyInfo) {
	for key := range t.keyOrder.from(lockrules.ListStart(prefix, after)) {
		if len(list) >= limit || !strings.HasPrefix(key, prefix) {
			break
		}
		if records := t.Records(key); len(records) > 0 {
			list = append(list, lockrules.Describe(key, records, now))
		}
	}
	return list
}

// Find implements [lockrules.Table].
func (t *Table) Find(key, owner string) *lockrules.Record { return t.owners[ownerKey{key, owner}] }

// Records implements [lockrules.Table].
func (t *Table) Records(key string) []*lockrules.Record {
	k := t.key(key)
	return slices.AppendSeq(slices.Collect(k.holders.all()), k.queue.all())
}

// Holders implements [lockrules.Table]. It names the oldest grant.
func (t *Table) Holders(key string) lockrules.Holders {
	k := t.key(key)
	if k.holders.size == 0 {
		return lockrules.Holders{}
	}
	oldest := k.holders.first()
	return lockrules.Holders{
		Mode: oldest.Mode, Limit: oldest.Limit, Permits: k.holders.size,
		Owner: oldest.Owner, Token: oldest.ID, NextExpiry: k.expiries.first().Expires,
	}
}

// Head implements [lockrules.Table].
func (t *Table) Head(key string, skip int64) *lockrules.Record {
	for r := range t.key(key).queue.all() {
		if r.ID != skip {
			return r
		}
	}
	return nil
}

// Position implements [lockrules.Table].
func (t *Table) Position(ticket *lockrules.Record) int { return t.key(ticket.Key).queue.rank(ticket) }

// HolderParties implements [lockrules.WaitGraph].
func (t *Table) HolderParties(ticket *lockrules.Record) iter.Seq[string] {
	return func(yield func(string) bool) {
		for h := range t.key(ticket.Key).holders.all() {
			if h.Mode == driver.Shared && ticket.Mode == driver.Shared {
				return
			}
			if t.parties[h.Party] != nil && !yield(h.Party) {
				return
			}
		}
	}
}

// WriterAhead implements [lockrules.WaitGraph].
func (t *Table) WriterAhead(ticket *lockrules.Record) string {
	for w := range t.key(ticket.Key).writers.from(ticket) {
		if w.Party != ticket.Party {
			return w.Party
		}
	}
	return ""
}

// PartyTickets implements [lockrules.WaitGraph].
func (t *Table) PartyTickets(party string, below int64) (list []*lockrules.Record) {
	tickets := t.parties[party]
	if tickets == nil {
		return nil
	}
	for r := range tickets.all() {
		if r.ID >= below || len(list) == lockrules.MaxSearch {
			break
		}
		list = append(list, r)
	}
	return list
}
