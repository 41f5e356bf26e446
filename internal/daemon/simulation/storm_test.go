package simulation_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/internal/longtest"
)

// There are 10,000 clients with default settings and 10 locks each, on nodes with one core.
func TestStormCostsNoLock(t *testing.T) {
	faults := []struct {
		name   string
		inject func(*cluster)
	}{
		{"the leader dies", func(c *cluster) { c.leader().kill() }},
		{"the leader pauses", func(c *cluster) { c.leader().cpu.book(2500 * ms) }},
		{"the leader stalls", func(c *cluster) { c.leader().cpu.book(defaultTTL / 4) }},
		{"all must redial", func(c *cluster) { c.leader().disconnect() }},
	}
	for _, fault := range faults[:longtest.Pick(2, len(faults))] {
		t.Run(fault.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				clients := longtest.Pick(100, 1000)
				c := startRaft(t)
				c.holders(clients, 10, defaultTTL)
				c.net.costs.Store(measured(time.Duration(10_000 / clients)))
				time.Sleep(10 * sec)
				if c.failed.Load() > 0 {
					t.Fatal("renewals fail even before the fault")
				}
				dials := c.net.dials.Load()
				fault.inject(c)
				time.Sleep(defaultTTL + 10*sec)
				t.Logf("%.1f connections per client", float64(c.net.dials.Load()-dials)/float64(clients))
				c.wantNoLoss()
			})
		})
	}
}

// Each kind of call leaves a frozen node after the default timeout, and dials one other node.
func TestFrozenNodeIsLeftAfterTwoSeconds(t *testing.T) {
	request := driver.Request{Key: "k", Owner: "o", TTL: defaultTTL, Limit: 1}
	for name, call := range map[string]func(context.Context, *remotelock.Backend, driver.Lease) error{
		"Extend": func(ctx context.Context, b *remotelock.Backend, lease driver.Lease) error {
			batch := []driver.Renewal{{Lease: lease}}
			b.Extend(ctx, batch)
			return batch[0].Err
		},
		"Acquire": func(ctx context.Context, b *remotelock.Backend, _ driver.Lease) error {
			_, err := b.Acquire(ctx, request)
			return err
		},
		"Release": func(ctx context.Context, b *remotelock.Backend, lease driver.Lease) error {
			return b.Release(ctx, lease)
		},
		"Inspect": func(ctx context.Context, b *remotelock.Backend, _ driver.Lease) error {
			_, err := b.Inspect(ctx, "k")
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startRaft(t)
				b := c.backend()
				lease, err := b.Acquire(t.Context(), request)
				must(t, err)
				c.leader().cpu.book(time.Minute)
				start, dials := time.Now(), c.net.dials.Load()
				if err := call(t.Context(), b, lease); err != nil { // its outcome is unknown, so the manager repeats it
					must(t, call(t.Context(), b, lease))
				}
				// The rest is some round trips of 1ms.
				if took := time.Since(start).Truncate(100 * ms); took != 2*sec || c.net.dials.Load() != dials+1 {
					t.Errorf("it took %v and %d connections", took, c.net.dials.Load()-dials)
				}
			})
		})
	}
}

func TestCallersWithShortDeadlinesLeaveAFrozenNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startRaft(t)
		m := c.client()
		c.leader().cpu.book(time.Minute)
		for calls := 1; ; calls++ {
			ctx, cancel := context.WithTimeout(t.Context(), 300*ms)
			_, err := m.GetLock(ctx, "k")
			cancel()
			if err == nil {
				break
			}
			if calls == 7 {
				t.Fatalf("after 2s: %v", err)
			}
		}
	})
}

func TestFrozenNodeCostsNoShortLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startRaft(t)
		c.holders(30, 1, 10*sec)
		c.leader().cpu.book(time.Minute)
		time.Sleep(30 * sec)
		c.wantNoLoss()
	})
}

func TestIdleHolderSendsOnlyRenewals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := startDaemon(t, server.Config{})
		c.holders(1, 1, defaultTTL)
		requests := c.net.requests.Load()
		time.Sleep(5 * time.Minute)
		time.Sleep(10 * ms) // a renewal may be in flight
		if got := c.net.requests.Load() - requests; got > c.renewed.Load()+1 || c.net.pings.Load() > got {
			t.Errorf("%d requests and %d pings for %d renewals", got, c.net.pings.Load(), c.renewed.Load())
		}
	})
}

func TestBusyClientReturnsToTheLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startRaft(t)
		c.net.costs.Store(&costs{})
		m, leader := c.client(), c.leader()
		pair := func() time.Duration {
			start := time.Now()
			l, err := m.TryLock(t.Context(), "k", defaultTTL)
			must(t, err)
			must(t, l.Release(t.Context()))
			return time.Since(start)
		}
		direct := pair()
		leader.disconnect()
		time.Sleep(sec)
		pair()
		forwarded := pair()
		for range 600 {
			pair()
		}
		if last := pair(); forwarded <= direct || last != direct {
			t.Errorf("a pair took %v on the leader, %v on a follower and %v in the end", direct, forwarded, last)
		}
	})
}
