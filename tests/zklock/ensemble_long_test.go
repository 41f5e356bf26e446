//go:build long

package zklock_test

import (
	"context"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestConformanceThree(t *testing.T) {
	nodes := servers.StartZooKeeper(t, &servers.ZooKeeperConfig{Nodes: 3})
	drivertest.Run(t, func(t *testing.T) *drivertest.Harness { return harness(t, nodes) })
}

// TestLeaderKilled kills the leader while locks are held and waited for.
func TestLeaderKilled(t *testing.T) {
	r := newFixture(t, servers.StartZooKeeper(t, &servers.ZooKeeperConfig{Nodes: 3}))
	const timeout = 20 * time.Second
	m, _ := r.manage(timeout, nil)
	other, _ := r.manage(timeout, nil)
	for _, fault := range []struct {
		name       string
		stop, heal func(*servers.ZooKeeper)
	}{
		{"killed", (*servers.ZooKeeper).Kill, (*servers.ZooKeeper).Restart},
		{"stopped", (*servers.ZooKeeper).Pause, (*servers.ZooKeeper).Resume},
	} {
		l, err := m.Acquire(r.Ctx(), "k", time.Minute, nil)
		if err != nil {
			t.Fatal(fault.name, err)
		}
		got := make(chan *dlm.Lock, 1)
		go func() {
			next, err := other.Acquire(context.Background(), "k", time.Minute, nil)
			if err != nil {
				t.Error(fault.name, err)
			}
			got <- next
		}()
		r.Until("the waiter waits", func() bool { return len(r.children("k")) == 2 })
		var leader *servers.ZooKeeper
		r.Until("there is a leader", func() bool {
			for _, z := range r.nodes {
				if z.Leads() {
					leader = z
				}
			}
			return leader != nil
		})
		fault.stop(leader)
		// A lock that is new can be had again, the held one is kept.
		fresh, err := other.Acquire(r.Ctx(), "fresh", time.Minute, nil)
		if err != nil {
			t.Fatal(fault.name, err)
		}
		if err := fresh.Release(r.Ctx()); err != nil {
			t.Error(fault.name, err)
		}
		if l.Err() != nil {
			t.Errorf("%s: the lock is lost: %v", fault.name, l.Err())
		}
		select {
		case <-got:
			t.Errorf("%s: the waiter was granted a key that is held", fault.name)
		default:
		}
		if err := l.Release(r.Ctx()); err != nil {
			t.Error(fault.name, err)
		}
		next := <-got
		if next == nil {
			t.FailNow()
		}
		if next.Token <= l.Token {
			t.Errorf("%s: token %d follows %d", fault.name, next.Token, l.Token)
		}
		if err := next.Release(r.Ctx()); err != nil {
			t.Error(fault.name, err)
		}
		fault.heal(leader)
		for _, z := range r.nodes {
			z.WaitReady()
		}
	}
}

// The session is two ticks long, the least that the deadline calculation allows.
func TestPartitionWithDefaultTiming(t *testing.T) {
	cfg := &servers.ZooKeeperConfig{Nodes: 3, Settings: []string{"tickTime=2000", "initLimit=10", "syncLimit=5"}}
	stoppedPastItsSession(newFixture(t, servers.StartZooKeeper(t, cfg)), 4*time.Second)
}
