package etcdlock_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/backends/etcdlock"
	"github.com/go-dlm/dlm/driver"
)

// crowd is a number of holders from which the backend counts them.
const crowd = 40

// crowded is a lock "k" with many holders, which the backend has listed once.
type crowded struct {
	*fixture
	b    *etcdlock.Backend
	work work
	req  driver.Request
	base string // of the holders' names

	loseResponses atomic.Bool
}

// crowdedLocks runs a test for each way to join many holders. A semaphore has room for two more.
func crowdedLocks(t *testing.T, test func(*crowded)) {
	runOn(t, map[string]starter{"new": single, "old": old, "proxy": proxied}, func(t *testing.T, start starter) {
		members := start(t)
		for name, req := range map[string]driver.Request{
			"permit":           {Limit: crowd + 2, TTL: 20 * time.Second, Enqueue: true},
			"permit, long TTL": {Limit: crowd + 2, TTL: time.Hour, Enqueue: true},
			"permit, try":      {Limit: crowd + 2, TTL: time.Hour},
			"shared":           {Limit: 1, Mode: driver.Shared, TTL: time.Hour, Enqueue: true},
			"shared, try":      {Limit: 1, Mode: driver.Shared, TTL: time.Hour},
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				test(newCrowded(newFixture(t, members), req))
			})
		}
	})
}

func newCrowded(r *fixture, req driver.Request) *crowded {
	r.Helper()
	req.Key = "k"
	c := &crowded{fixture: r, req: req, base: fmt.Sprintf("%sk\x00%d/x/", r.prefix, req.Limit)}
	if req.Mode == driver.Shared {
		c.base = r.prefix + "k\x001/s/"
	}
	c.b = c.backend(nil, c.work.count, loseAnswers(&c.loseResponses))
	c.addHolders("", crowd)
	c.Must(c.b.Release(c.Ctx(), c.Granted(c.b, c.request("first"))))
	return c
}

func (c *crowded) addHolders(name string, n int) {
	c.Helper()
	var puts []clientv3.Op
	for i := range n {
		puts = append(puts, clientv3.OpPut(fmt.Sprint(c.base, name, i), "2 1 h 1 1"))
	}
	c.Must(errOf(c.admin.Txn(c.Ctx()).Then(puts...).Commit()))
}

// store writes a record as another process would.
func (c *crowded) store(name, value string) {
	c.Helper()
	c.Must(errOf(c.admin.Put(c.Ctx(), name, value)))
}

func (c *crowded) request(owner string) driver.Request {
	req := c.req
	req.Owner = owner
	return req
}

func TestManyHoldersAreNotReadAgain(t *testing.T) {
	crowdedLocks(t, func(c *crowded) {
		for i := range 3 {
			c.store(c.base+"0", "2 1 h 1 1")
			c.work.read.Store(0)
			lease := c.Granted(c.b, c.request(fmt.Sprint(i)))
			if n := c.work.read.Load(); n != 2 {
				c.Errorf("read %d keys, want the name and the value of the one that was written", n)
			}
			if lease.TTL < c.req.TTL {
				c.Errorf("granted for %v, want %v", lease.TTL, c.req.TTL)
			}
			c.Must(c.b.Release(c.Ctx(), lease))
		}
	})
}

func TestManyHoldersKeepTheLimit(t *testing.T) {
	crowdedLocks(t, func(c *crowded) {
		const callers = 6
		var granted atomic.Int64
		var wg sync.WaitGroup
		for i := range callers {
			wg.Go(func() {
				_, err := c.b.Acquire(c.Ctx(), c.request(fmt.Sprint(i)))
				if err == nil {
					granted.Add(1)
				} else if _, ok := errors.AsType[*driver.HeldError](err); !ok {
					c.Error(err)
				}
			})
		}
		wg.Wait()
		grants, tickets := 2, 2
		if c.req.Mode == driver.Shared {
			grants = callers
		}
		if c.req.Mode == driver.Shared || c.req.Enqueue {
			tickets = callers
		}
		if got, stored := int(granted.Load()), len(c.keys("k"))-crowd; got != grants || stored != tickets {
			c.Errorf("%d grants and %d tickets, want %d and %d", got, stored, grants, tickets)
		}
	})
}

func TestManyHoldersKeepTheOrder(t *testing.T) {
	crowdedLocks(t, func(c *crowded) {
		// The last of these waits.
		ahead := []string{c.base + "a", c.base + "b", c.base + "c"}
		if c.req.Mode == driver.Shared {
			ahead = []string{c.prefix + "k\x001/x/writer"}
		}
		for _, name := range ahead {
			c.store(name, "2 1 w 1 1")
		}
		if held := c.Refused(c.b, c.request("late")); c.req.Enqueue && held.Position != 2 {
			c.Errorf("position %d, want 2", held.Position)
		}
		other := c.request("other limit")
		other.Mode, other.Limit = driver.Exclusive, 1000
		if _, ok := errors.AsType[*driver.LimitError](errOf(c.b.Acquire(c.Ctx(), other))); !ok {
			c.Error("another limit was not refused")
		}
	})
}

func TestUnknownRecordBlocksBesideManyHolders(t *testing.T) {
	for name, write := range map[string]func(*crowded){
		"new value":      func(c *crowded) { c.store(c.base+"new", "3 future") },
		"replaced value": func(c *crowded) { c.store(c.base+"9", "3 future") },
		"mode":           func(c *crowded) { c.store(c.base[:len(c.base)-2]+"y/new", "2 1 h 1 1") },
		"name":           func(c *crowded) { c.store(c.prefix+"k\x00v3/new", "") },
	} {
		t.Run(name, func(t *testing.T) {
			crowdedLocks(t, func(c *crowded) {
				write(c)
				before := c.keys("k")
				for range 2 { // the record does not count as checked afterwards
					if _, err := c.b.Acquire(c.Ctx(), c.request("o")); !errors.Is(err, driver.ErrInvalid) || !strings.Contains(err.Error(), "upgrade dlm") {
						c.Errorf("%v, want an error that says to upgrade", err)
					}
				}
				if after := c.keys("k"); !slices.Equal(after, before) {
					c.Errorf("keys %q, want %q", after, before)
				}
			})
		})
	}
}

// A retry finds the ticket of a request whose response was lost.
func TestManyHoldersAndLostResponse(t *testing.T) {
	crowdedLocks(t, func(c *crowded) {
		c.loseResponses.Store(true)
		if _, err := c.b.Acquire(c.Ctx(), c.request("o")); err == nil || errors.Is(err, driver.ErrNotApplied) {
			c.Fatalf("%v, want an unknown outcome", err)
		}
		c.loseResponses.Store(false)
		c.Must(c.b.Release(c.Ctx(), c.Granted(c.b, c.request("o"))))
		if n := len(c.keys("k")); n != crowd {
			c.Errorf("%d tickets, want %d", n, crowd)
		}
	})
}

// More records have changed than one request reads.
func TestManyNewHolders(t *testing.T) {
	t.Parallel()
	c := newCrowded(newFixture(t, single(t)), driver.Request{Limit: 1000, TTL: time.Hour, Enqueue: true})
	c.addHolders("new", 110)
	c.Must(c.b.Release(c.Ctx(), c.Granted(c.b, c.request("lists"))))
	c.work.read.Store(0)
	c.Granted(c.b, c.request("counts"))
	if n := c.work.read.Load(); n != 0 {
		t.Errorf("read %d keys, want 0", n)
	}
}
