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

// LastExpiry returns when the last grant expires, or 0 if there is none. It visits
// the tickets that last longer.
func (t *Table) LastExpiry() time.Duration {
	for r := range t.timers.backward() {
		if r.Status == lockrules.Granted {
			return r.Expires
		}
	}
	return 0
}

// List describes up to limit keys; see [driver.Inspector].
func (t *Table) List(prefix, after string, limit int, now time.Duration) (list []driver.KeyInfo) {
	for key := range t.keyOrder.from(lockrules.ListStart(prefix, after)) {
		if len(list) >= limit || !strings.HasPrefix(key, prefix) {
			break
		}
		list = append(list, lockrules.Describe(key, t.Records(key), now))
	}
	return list
}

// Find implements [lockrules.Table].
func (t *Table) Find(key, owner string) *lockrules.Record {
	return t.current(t.owners[ownerKey{key, owner}])
}

// Records implements [lockrules.Table]. The result is only for reading.
func (t *Table) Records(key string) []*lockrules.Record {
	k := t.key(key)
	records := slices.AppendSeq(slices.Collect(k.holders.all()), k.queue.all())
	for i, r := range records {
		if r.Limit != k.limit {
			records[i] = t.current(new(*r))
		}
	}
	return records
}

// Grants implements [lockrules.Table].
func (t *Table) Grants(key string, token int64) (list []*lockrules.Record) {
	for r := range t.key(key).holders.from(&record{ID: token}) {
		if token != 0 && r.ID != token {
			break
		}
		list = append(list, t.current(r))
	}
	return list
}

// AllGrants yields the grants of all keys, only for reading.
func (t *Table) AllGrants() iter.Seq[*lockrules.Record] {
	return func(yield func(*record) bool) {
		for r := range t.timers.all() {
			if r.Status == lockrules.Granted && !yield(t.current(r)) {
				return
			}
		}
	}
}

// Holders implements [lockrules.Table]. It names the oldest grant.
func (t *Table) Holders(key string) lockrules.Holders {
	k := t.key(key)
	if k.holders.size == 0 {
		return lockrules.Holders{}
	}
	oldest := k.holders.first()
	return lockrules.Holders{
		Mode: oldest.Mode, Limit: k.limit, Permits: k.holders.size,
		Owner: oldest.Owner, Token: oldest.ID, NextExpiry: k.expiries.first().Expires,
	}
}

// Head implements [lockrules.Table].
func (t *Table) Head(key string, skip int64) *lockrules.Record {
	for r := range t.key(key).queue.all() {
		if r.ID != skip {
			return t.current(r)
		}
	}
	return nil
}

// Position implements [lockrules.Table].
func (t *Table) Position(ticket *lockrules.Record) int { return t.key(ticket.Key).queue.rank(ticket) }
