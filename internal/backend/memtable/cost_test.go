package memtable

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// crowd is a table with many records of one kind.
type crowd struct {
	lockrules.Step
	table *Table
	size  int
}

// claim is a request. Its key, owner and party default to "k", a new name and the owner.
type claim struct {
	key, party string
	shared     bool
	limit      int
}

func (c *crowd) request(cl claim) driver.Request {
	req := request("k", int(c.table.LastTicket))
	if cl.key != "" {
		req.Key = cl.key
	}
	if cl.party != "" {
		req.Party = cl.party
	}
	if req.Limit = max(cl.limit, 1); cl.shared {
		req.Mode = driver.Shared
	}
	return req
}

// add makes a request, whether or not it is granted.
func (c *crowd) add(cl claim) driver.Request {
	req := c.request(cl)
	_, _ = c.Acquire(req, time.Minute)
	return req
}

func (c *crowd) fill(each func(name string) claim) (last driver.Request) {
	for i := range c.size {
		last = c.add(each(fmt.Sprint("p", i)))
	}
	return last
}

func (c *crowd) withdraw(req driver.Request) {
	_ = c.Release(driver.Lease{Key: req.Key, Owner: req.Owner})
}

func ownReaders(name string) claim { return claim{party: name, shared: true} }

// crowds fill a table. Each returns the kind of request that meets its crowd.
var crowds = map[string]func(*crowd) claim{
	"readers": func(c *crowd) claim {
		c.fill(ownReaders)
		return claim{}
	},
	"readers and writers": func(c *crowd) claim {
		c.fill(ownReaders)
		c.fill(func(string) claim { return claim{} })
		return claim{}
	},
	"one more reader": func(c *crowd) claim {
		c.fill(ownReaders)
		return claim{shared: true}
	},
	"readers that wait elsewhere since later": func(c *crowd) claim {
		c.fill(ownReaders)
		c.add(claim{party: "w"})
		c.add(claim{key: "other"})
		c.fill(func(name string) claim { return claim{key: "other", party: name} })
		return claim{key: "none"} // only the poll of w meets them
	},
	"readers that have stopped waiting": func(c *crowd) claim {
		c.fill(ownReaders)
		c.add(claim{key: "other"})
		for i := range c.size {
			c.withdraw(c.add(claim{key: "other", party: fmt.Sprint("p", i)}))
		}
		c.add(claim{}) // pays for them, once
		return claim{}
	},
	"readers of one waiting party": func(c *crowd) claim {
		c.fill(func(string) claim { return claim{party: "p", shared: true} })
		c.add(claim{key: "other"})
		c.add(claim{key: "other", party: "p"})
		return claim{}
	},
	"keys of one party": func(c *crowd) claim {
		c.fill(func(name string) claim { return claim{key: name, party: "p", shared: true} })
		c.add(claim{})
		return claim{party: "p"}
	},
	"tickets of one party": func(c *crowd) claim {
		c.add(claim{})
		c.fill(func(string) claim { return claim{party: "p"} })
		return claim{party: "p", shared: true}
	},
	"permits": func(c *crowd) claim {
		c.fill(func(string) claim { return claim{limit: c.size} })
		c.fill(func(string) claim { return claim{limit: c.size} })
		return claim{limit: c.size}
	},
	"keys with lapsed tickets": func(c *crowd) claim {
		for i := range c.size {
			req := c.request(claim{key: fmt.Sprint("a", i)})
			req.TTL = time.Second
			_, _ = c.Acquire(req, time.Minute)
			c.add(claim{key: req.Key})
		}
		c.Now += time.Minute
		c.table.Expire(c.Now)
		return claim{}
	},
}

// operations change or return a few records.
var operations = map[string]func(*crowd, claim){
	"acquire, poll and withdraw": func(c *crowd, cl claim) {
		req := c.add(cl)
		_, _ = c.Acquire(req, time.Minute)
		c.withdraw(req)
	},
	"poll of the first waiter": func(c *crowd, _ claim) {
		if w := c.table.Head("k", 0); w != nil {
			_, _ = c.Acquire(driver.Request{Key: "k", Owner: w.Owner, Party: w.Party, TTL: w.TTL, Mode: w.Mode, Limit: w.Limit, Enqueue: true}, time.Minute)
		}
	},
	"extend":    func(c *crowd, _ claim) { _ = c.Extend(c.oldest()) },
	"downgrade": func(c *crowd, _ claim) { _ = c.Downgrade(c.oldest()) },
	"release":   func(c *crowd, _ claim) { _ = c.Release(c.oldest()) },
	"force one": func(c *crowd, _ claim) { c.ForceRelease("k", max(c.oldest().Token, 1)) },
	"resize": func(c *crowd, cl claim) {
		from := c.table.Holders("k").Limit
		cl.limit = from + 1
		_, _ = c.Resize(c.request(cl), from, time.Minute)
	},
	"acquire all": func(c *crowd, cl claim) {
		_, _ = c.AcquireAll([]driver.Request{c.request(claim{key: "free", party: cl.party}), c.request(claim{party: cl.party})}, time.Minute)
	},
	"expire": func(c *crowd, cl claim) {
		req := c.request(cl)
		req.TTL = 1
		_, _ = c.Acquire(req, 1)
		c.Now += 2
		c.table.Expire(c.Now)
	},
	"start of a copy": func(c *crowd, _ claim) { c.table.StartCopy().Cancel(new(sync.Mutex)) },
	"get and list of other keys": func(c *crowd, _ claim) {
		c.table.Records("free")
		c.table.List("a", "", 1, c.Now)
	},
}

func (c *crowd) oldest() driver.Lease {
	h := c.table.Holders("k")
	return driver.Lease{Key: "k", Owner: h.Owner, Token: h.Token, TTL: time.Hour}
}

// countVisits returns the number of records that f iterates over.
func countVisits(f func()) (visits int) {
	countVisit = func() { visits++ }
	defer func() { countVisit = nil }()
	f()
	return visits
}

func TestCostIsFlat(t *testing.T) {
	const size, maxVisits = 300, 50
	for name, fill := range crowds {
		c := &crowd{table: New(), size: size}
		c.Step = lockrules.Step{Table: c.table, Quota: lockrules.Unlimited{}}
		cl := fill(c)
		if held := c.table.Size(); held.Grants+held.Tickets < size {
			t.Fatalf("%s: the table has only %+v", name, held)
		}
		for _, operation := range slices.Sorted(maps.Keys(operations)) {
			if visits := countVisits(func() { operations[operation](c, cl) }); visits > maxVisits {
				t.Errorf("%s, %s: visited %d records", name, operation, visits)
			}
		}
		c.table.Expire(24 * time.Hour)
		if left := c.table.Size(); left != (Size{}) || len(c.table.readers)+len(c.table.reading)+c.table.keyOrder.size != 0 {
			t.Errorf("%s: left after expiry: %+v, %d readers, %d of their parties", name, left, len(c.table.readers), len(c.table.reading))
		}
	}
}

func TestLastExpiryVisitsOneGrant(t *testing.T) {
	c := &crowd{table: New(), size: 1000}
	c.Step = lockrules.Step{Table: c.table, Quota: lockrules.Unlimited{}}
	c.fill(func(name string) claim {
		c.Now++
		return claim{key: name}
	})
	var last time.Duration
	if visits := countVisits(func() { last = c.table.LastExpiry() }); visits != 1 || last != c.Now+time.Hour {
		t.Errorf("the last grant expires at %v, after %d visits", last, visits)
	}
}

// All readers of "k" wait for "other", whose readers all wait for a third key.
func TestSearchScansEachKeyOnce(t *testing.T) {
	c := &crowd{table: New(), size: lockrules.MaxSearch / 4}
	c.Step = lockrules.Step{Table: c.table, Quota: lockrules.Unlimited{}}
	c.add(claim{key: "third"})
	c.fill(func(name string) claim { return claim{key: "other", party: "o" + name, shared: true} })
	c.fill(func(name string) claim { return claim{key: "third", party: "o" + name} })
	c.fill(ownReaders)
	c.fill(func(name string) claim { return claim{key: "other", party: name} })
	if visits := countVisits(func() { c.add(claim{}) }); visits < 2*c.size || visits > 5*c.size {
		t.Errorf("a search over %d tickets visited %d records", 2*c.size, visits)
	}
}
