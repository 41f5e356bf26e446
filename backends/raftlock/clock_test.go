package raftlock

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// A new leader continues from the time of the last entry. So a lease loses no time
// in a change of leader, and gains only the time since that entry.
func TestLeaseAcrossFailovers(t *testing.T) {
	changes := map[string]func(c *testCluster, leader int){
		"the leader is killed":   (*testCluster).kill,
		"the leader is isolated": (*testCluster).isolate,
		"the leader shuts down":  func(c *testCluster, leader int) { go c.node(leader).Close() },
		"all nodes restart": func(c *testCluster, _ int) {
			c.killAll()
			time.Sleep(time.Hour)
			for i := range c.size {
				c.start(i)
			}
		},
	}
	for name, change := range changes {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, c *testCluster) {
				const ttl, left = 10 * time.Second, 6 * time.Second
				leader, _, _ := c.roles()
				_, err := c.backend(leader).Acquire(t.Context(), driver.Request{Key: "k", Owner: "dead", TTL: ttl, Limit: 1})
				must(t, err)
				time.Sleep(ttl - left)
				wantRemaining(t, c.backend(leader), left)
				old := c.node(leader)
				change(c, leader)

				b := backendOn(t, c.awaitTakeover(old))
				wantRemaining(t, b, left)
				time.Sleep(left - time.Nanosecond)
				wantRemaining(t, b, time.Nanosecond)
				time.Sleep(time.Nanosecond)
				must(t, tryAcquire(b, "k", "next"))
			})
		})
	}
}

// An idle leader records the time, so that a failover does not restart a lease.
func TestIdleLeaderRecordsTheTime(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		leader, _, _ := c.roles()
		old := c.node(leader)
		grant(t, c.backend(leader), "k", "dead")
		tick := old.cfg.HeartbeatTimeout
		time.Sleep(8*tick + tick/2)
		c.kill(leader)
		wantRemaining(t, backendOn(t, c.awaitTakeover(old)), time.Hour-8*tick)
	})
}

// awaitTakeover returns a node other than old, at the instant when it starts to lead.
func (c *testCluster) awaitTakeover(old *Node) *Node {
	c.tb.Helper()
	led := make(chan *Node, c.size)
	for i := range c.size {
		if n := c.node(i); n != old {
			go func() {
				for n.ctx.Err() == nil {
					if _, ok := n.awaitSession(); ok {
						led <- n
						return
					}
				}
			}()
		}
	}
	select {
	case n := <-led:
		synctest.Wait()
		return n
	case <-time.After(time.Minute):
		c.tb.Fatal("no new leader")
		return nil
	}
}

// wantRemaining checks the lease on "k" with a refused request, which writes an entry.
func wantRemaining(t *testing.T, b *Backend, want time.Duration) {
	t.Helper()
	err := tryAcquire(b, "k", "next")
	held, ok := errors.AsType[*driver.HeldError](err)
	if !ok {
		t.Fatalf("got %v, want the key to be held for another %v", err, want)
	}
	if held.Remaining != want {
		t.Fatalf("the key is held for another %v, want %v", held.Remaining, want)
	}
}
