package memtable

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// turns is a lock that counts the records which are read while it is held, and lets
// the table's user run in between.
type turns struct {
	visits, most int
	between      func()
}

func (l *turns) Lock() { l.visits, countVisit = 0, func() { l.visits++ } }

func (l *turns) Unlock() {
	l.most, countVisit = max(l.most, l.visits), nil
	l.between()
}

func TestCopyTakesTurns(t *testing.T) {
	c := &crowd{table: New(), size: 3 * recordsPerTurn}
	c.Step = lockrules.Step{Table: c.table, Quota: lockrules.Unlimited{}}
	c.fill(func(string) claim { return claim{limit: c.size} })
	guard := &turns{between: func() { c.table.Expire(time.Hour) }}
	records := c.table.StartCopy().Finish(guard)
	if len(records) != c.size || guard.most != recordsPerTurn || len(c.table.copies) != 0 {
		t.Fatalf("%d records, up to %d in one turn; %d copies are in progress", len(records), guard.most, len(c.table.copies))
	}
	for i, r := range records {
		if r.ID != int64(i+1) || r.Limit != c.size {
			t.Fatalf("record %d is %+v", i, r)
		}
	}
}
