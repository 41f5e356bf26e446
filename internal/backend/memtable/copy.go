package memtable

import (
	"slices"
	"sync"

	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// recordsPerTurn is how many records a [Copy] reads before it lets the table's user continue.
const recordsPerTurn = 1024

// Copy is the records of a table at one instant, which are read later. The table
// may change meanwhile: it saves a record here before it changes or deletes it.
type Copy struct {
	table   *Table
	records []*record
	saved   map[*record]record
	limits  map[string]int // of the keys that were resized since
}

// StartCopy copies only a pointer to each record. Call Finish or Cancel on the result.
func (t *Table) StartCopy() *Copy {
	c := &Copy{table: t, records: slices.Concat(t.timers.chunks...), saved: make(map[*record]record), limits: make(map[string]int)}
	t.copies = append(t.copies, c)
	return c
}

// Finish returns the records, ordered by when they were due. It takes the lock that
// guards the table, for a few records at a time.
func (c *Copy) Finish(guard sync.Locker) []lockrules.Record {
	defer c.Cancel(guard)
	records := make([]record, 0, len(c.records))
	for turn := range slices.Chunk(c.records, recordsPerTurn) {
		guard.Lock()
		for _, r := range turn {
			records = append(records, c.original(r))
		}
		guard.Unlock()
	}
	return records
}

// Cancel ends a copy, unless it has ended. It takes the lock that guards the table.
func (c *Copy) Cancel(guard sync.Locker) {
	guard.Lock()
	defer guard.Unlock()
	c.table.copies = slices.DeleteFunc(c.table.copies, func(other *Copy) bool { return other == c })
}

// original returns a record as it was when the copy started.
func (c *Copy) original(r *record) record {
	if countVisit != nil {
		countVisit()
	}
	if saved, ok := c.saved[r]; ok {
		return saved
	}
	original := *r
	original.Limit = c.table.limitOf(r)
	if limit, resized := c.limits[r.Key]; resized && r.Status != lockrules.Lapsed {
		original.Limit = limit
	}
	return original
}

// preserve must precede each change to a record, and its deletion.
func (t *Table) preserve(r *record) {
	for _, c := range t.copies {
		c.saved[r] = c.original(r)
	}
}

// preserveLimit must precede a change to the limit of a key that keeps its records.
func (t *Table) preserveLimit(key string, limit int) {
	for _, c := range t.copies {
		if _, resized := c.limits[key]; !resized {
			c.limits[key] = limit
		}
	}
}
