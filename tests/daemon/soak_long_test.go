//go:build long

package daemon_test

import (
	"context"
	"crypto/rand"
	"flag"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/internal/verify/verifytest"
	"github.com/go-dlm/dlm/tests/servers"
)

var soakDuration = flag.Duration("soak", 8*time.Minute, "duration of TestSoak; less than the default has too few snapshots")

// A cluster uses no more resources at the end of a steady load than after its warm-up.
// Its only setting is a journal small enough to fill during the warm-up. This load would
// take half an hour to fill one of the default size.
func TestSoak(t *testing.T) {
	cluster := servers.StartDLMCluster(t, 3, servers.DLMConfig{Program: dlmPath, JournalSize: "16MB"})
	endpoints := servers.DLMAddrs(cluster)
	run := verifytest.Start(t, verify.Config{
		Store: "raft", Open: verify.OpenURL, URL: func(client int) string { return "dlm://" + endpoints[client] },
	})
	ctx, cancel := context.WithTimeout(t.Context(), *soakDuration)
	var load churn
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { load.run(ctx, endpoints) })

	var monitors []*resourceMonitor
	for _, member := range cluster {
		monitors = append(monitors, newResourceMonitor(t, member))
	}
	for tick := time.Tick(5 * time.Second); ctx.Err() == nil; <-tick {
		for _, m := range monitors {
			m.sample()
		}
	}
	running.Wait()
	verifytest.Finish(t, run)
	t.Logf("churn: %d keys, %d clients, %d errors", load.keys.Load(), load.clients.Load(), load.errors.Load())
	for _, m := range monitors {
		m.checkFlat()
		servers.Until(t, "abandoned locks and waiters expire", func() bool {
			return m.metric("dlm_raft_locks")+m.metric("dlm_raft_waiters") == 0
		})
	}
}

// churn uses every key and every connection only once.
type churn struct{ keys, clients, errors atomic.Int64 }

func (c *churn) run(ctx context.Context, endpoints []string) {
	tick := time.Tick(200 * time.Millisecond)
	for i := 0; ctx.Err() == nil; i++ {
		<-tick
		c.count(&c.clients, c.runClient(context.WithoutCancel(ctx), endpoints[i%len(endpoints)]))
	}
}

func (c *churn) count(successes *atomic.Int64, err error) {
	if err != nil {
		c.errors.Add(1)
	} else {
		successes.Add(1)
	}
}

// runClient takes and releases some locks, and disconnects with a lock and a ticket
// left in the store.
func (c *churn) runClient(ctx context.Context, endpoint string) error {
	const ttl = 10 * time.Second
	b, err := remotelock.New(ctx, []string{endpoint}, nil)
	if err != nil {
		return err
	}
	m, err := dlm.NewManager(b, nil)
	if err != nil {
		return err
	}
	defer m.Close(ctx)
	abandoned := driver.Request{Key: longKey(), Owner: "holder", TTL: ttl, Limit: 1, Enqueue: true}
	if _, err := b.Acquire(ctx, abandoned); err != nil {
		return err
	}
	abandoned.Owner = "waiter"
	_, _ = b.Acquire(ctx, abandoned)                              // refused with a ticket
	go func() { _, _ = m.AcquireLock(ctx, abandoned.Key, ttl) }() // opens a stream, and ends with the manager
	var calls sync.WaitGroup
	for range 50 {
		calls.Go(func() {
			lock, err := m.TryLock(ctx, longKey(), ttl)
			if err == nil {
				err = lock.Release(ctx)
			}
			c.count(&c.keys, err)
		})
	}
	calls.Wait()
	return nil
}

// longKey fills the log with few requests, and makes a leak per key stand out.
func longKey() string { return rand.Text() + strings.Repeat("k", 470) }
