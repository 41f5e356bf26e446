package memtable

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// countingTable counts the records that the rules read.
type countingTable struct {
	*Table
	reads int
}

func (c *countingTable) Head(key string, skip int64) *record {
	c.reads++
	return c.Table.Head(key, skip)
}

func (c *countingTable) Records(key string) []*record {
	records := c.Table.Records(key)
	c.reads += len(records)
	return records
}

func (c *countingTable) PartyTickets(party string, below int64) []*record {
	records := c.Table.PartyTickets(party, below)
	c.reads += len(records)
	return records
}

func request(key string, owner int) driver.Request {
	name := fmt.Sprint(owner)
	return driver.Request{Key: key, Owner: name, Party: name, TTL: time.Hour, Limit: 1, Enqueue: true}
}

func TestLongQueue(t *testing.T) {
	const waiters = 10_000
	table := &countingTable{Table: New()}
	step := lockrules.Step{Table: table, Quota: lockrules.Unlimited{}}
	if _, err := step.Acquire(request("k", 0), time.Minute); err != nil {
		t.Fatal(err)
	}
	for i := range 2 * waiters { // enqueue, then refresh
		step.Now++
		table.reads = 0
		position := 1 + i%waiters
		_, err := step.Acquire(request("k", position), time.Minute)
		if held, ok := errors.AsType[*driver.HeldError](err); !ok || held.Position != position || table.reads > 2 {
			t.Fatalf("waiter %d: %#v after %d reads", position, err, table.reads)
		}
	}
	table.Expire(time.Hour)
	if table.Size() != (Size{}) || table.timers.size != 0 || table.keyOrder.size != 0 {
		t.Errorf("left after expiry: %+v, %d timers, %d ordered keys", table.Size(), table.timers.size, table.keyOrder.size)
	}
}

func TestInvalidStepsChangeNothing(t *testing.T) {
	table := New()
	step := lockrules.Step{Table: table, Quota: lockrules.Unlimited{}}
	if _, err := step.Acquire(request("lock", 0), time.Minute); err != nil {
		t.Fatal(err)
	}
	permit := request("lock", 1)
	permit.Limit = 2
	if _, err := step.Resize(permit, 1, time.Minute); !errors.Is(err, driver.ErrInvalid) {
		t.Errorf("resizing a plain lock: %v", err)
	}
	if _, err := step.AcquireAll([]driver.Request{request("k", 1), request("k", 2)}, time.Minute); !errors.Is(err, driver.ErrInvalid) {
		t.Errorf("one key twice: %v", err)
	}
	if got, want := table.Size(), (Size{Grants: 1, Keys: 1}); got != want {
		t.Errorf("the table has %+v, want %+v", got, want)
	}
}
