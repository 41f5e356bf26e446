package simulation_test

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
)

// startDaemon starts one daemon over a store in memory, whose calls can be disturbed.
func startDaemon(t *testing.T, cfg server.Config) (*cluster, *drivertest.Faults) {
	c := newCluster(t, 1)
	if cfg.Backend == nil {
		cfg.Backend = daemontest.Memory(t, 0)
	}
	store := drivertest.NewFaults(cfg.Backend)
	cfg.Backend = store.Backend()
	c.serve(0, cfg)
	return c, store
}

// Holders keep their locks, a waiter gets a released one, and a new client gets a free one.
func TestSlowNodesServeDefaultClients(t *testing.T) {
	lag := func(d time.Duration, full bool) func(*testing.T) (*cluster, func()) {
		return func(t *testing.T) (*cluster, func()) {
			c := startRaft(t)
			return c, func() {
				for _, h := range c.hosts {
					h.lag.Store(int64(d))
					h.full.Store(full)
				}
			}
		}
	}
	slowStore := func(d time.Duration) func(*testing.T) (*cluster, func()) {
		return func(t *testing.T) (*cluster, func()) {
			c, store := startDaemon(t, server.Config{})
			return c, func() { store.Inject(drivertest.Fault{Kind: drivertest.Delay, Delay: d}) }
		}
	}
	for name, start := range map[string]func(*testing.T) (*cluster, func()){
		"responses take 3s":                  lag(3*sec, false),
		"and the nodes refuse new clients":   lag(3*sec, true),
		"the store takes 3s":                 slowStore(3 * sec),
		"the store takes longer than a call": slowStore(6 * sec),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, slowDown := start(t)
				c.holders(5, 10, defaultTTL)
				first, second := c.client(), c.client()
				held, err := first.TryLock(t.Context(), "k", defaultTTL)
				must(t, err)
				time.AfterFunc(sec, slowDown)
				released := make(chan error, 1)
				time.AfterFunc(20*sec, func() { released <- held.Release(t.Context()) })
				waited, err := second.AcquireLock(t.Context(), "k", defaultTTL)
				must(t, errors.Join(err, <-released))
				if !c.hosts[0].full.Load() {
					first = c.client()
				}
				free, err := first.TryLock(t.Context(), "free", defaultTTL)
				must(t, err)
				dials := c.net.dials.Load()
				time.Sleep(time.Minute)
				must(t, errors.Join(waited.Err(), free.Err()))
				c.wantNoLoss()
				if got := c.net.dials.Load() - dials; got > 0 {
					t.Errorf("clients that know the latency made %d more connections", got)
				}
			})
		})
	}
}

// flood returns the pairs that callers complete in 15s on nodes with a fiftieth of a core.
// Another manager holds locks meanwhile.
func flood(t *testing.T, managers, callers int) (pairs int64) {
	synctest.Test(t, func(t *testing.T) {
		c := startRaft(t)
		c.holders(1, 20, 10*sec)
		each(managers, func(int) { c.client() })
		c.net.costs.Store(measured(50))
		var keys, done atomic.Int64
		end := time.Now().Add(15 * sec)
		each(callers, func(i int) {
			for m := c.managers[1+i%managers]; time.Now().Before(end); time.Sleep(10 * ms) {
				l, err := m.TryLock(t.Context(), fmt.Sprint("order/", keys.Add(1)), time.Minute)
				if err == nil && l.Release(t.Context()) == nil && time.Now().Before(end) {
					done.Add(1)
				}
			}
		})
		pairs = done.Load()
		c.wantNoLoss()
	})
	return pairs
}

func TestFloodOfAcquisitionsKeepsThroughput(t *testing.T) {
	few, many := flood(t, 1, 64), flood(t, 1, 5000)
	t.Logf("64 callers complete %d pairs, and 5,000 callers %d", few, many)
	if many < few*8/10 {
		t.Error("that is less than 80 %")
	}
}
