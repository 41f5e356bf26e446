//go:build long

package raftlock_test

import (
	"context"
	"crypto/rand"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/tests/servers"
)

// TestAvailability kills the leader every 10s and logs two figures: the time
// from the kill to the next grant, and the share of acquisitions that succeed
// within 5s. They start at a fixed rate, so an outage does not thin them out.
func TestAvailability(t *testing.T) {
	const period = 10 * time.Second
	nodes := servers.StartDLMCluster(t, 3, servers.DLMConfig{Program: program})
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var load steadyLoad
	for i := range clientCount {
		m := newManager(t, slices.Concat(nodes[i%3:], nodes[:i%3])...)
		load.Go(func() { load.run(ctx, m) })
	}
	probe, kills := newManager(t, nodes...), time.Tick(period)
	var failovers []time.Duration
	for range max(chaosDuration(t, 2*time.Minute)/period, 1) {
		<-kills
		leader := nodes[servers.DLMLeader(t, nodes)]
		killed := time.Now()
		leader.Kill()
		granted, err := acquireFreeKey(probe, time.Minute)
		if err != nil {
			t.Fatalf("no grant after the leader was killed: %v", err)
		}
		failovers = append(failovers, granted.Sub(killed).Round(time.Millisecond))
		leader.Restart()
	}
	stop()
	load.Wait()
	slices.Sort(failovers)
	t.Logf("median failover %v, of %v", failovers[len(failovers)/2], failovers)
	started, succeeded := load.started.Load(), load.succeeded.Load()
	t.Logf("%d of %d acquisitions succeeded within 5s: %.3f%%", succeeded, started, 100*float64(succeeded)/float64(started))
}

type steadyLoad struct {
	sync.WaitGroup
	started, succeeded atomic.Int64
}

func (l *steadyLoad) run(ctx context.Context, m *dlm.Manager) {
	for tick := time.Tick(250 * time.Millisecond); ctx.Err() == nil; <-tick {
		l.started.Add(1)
		l.Go(func() {
			if _, err := acquireFreeKey(m, 5*time.Second); err == nil {
				l.succeeded.Add(1)
			}
		})
	}
}

func acquireFreeKey(m *dlm.Manager, timeout time.Duration) (granted time.Time, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	lock, err := m.AcquireLock(ctx, rand.Text(), 30*time.Second)
	if granted = time.Now(); err == nil {
		_ = lock.Release(ctx) // only the acquisition is measured
	}
	return granted, err
}

func newManager(t *testing.T, nodes ...*servers.DLM) *dlm.Manager {
	t.Helper()
	m, err := dlm.NewManager(connectWith(t, nil, nodes), nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		defer cancel()
		_ = m.Close(ctx) // the cluster may be gone
	})
	return m
}
