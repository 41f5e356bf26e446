package raftlock

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/engine"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
)

const (
	ms = time.Millisecond
	// clientTimeout is how long remotelock lets a node work on a call by default.
	clientTimeout = 1500 * ms
	// survivableOutage is two thirds of a TTL of 15s.
	survivableOutage = 10 * time.Second
)

func heartbeatOf(d time.Duration) func(*Config) { return func(c *Config) { c.HeartbeatTimeout = d } }

// inBubbles runs a parallel subtest in fake time.
func inBubbles(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) { inBubble(t, test) })
}

// slowSyncs delays each sync of some nodes until the test ends.
func (c *testCluster) slowSyncs(delay time.Duration, nodes ...int) {
	for _, i := range nodes {
		c.disks[i].syncDelay.Store(int64(delay))
		c.tb.Cleanup(func() { c.disks[i].syncDelay.Store(0) })
	}
}

// timedRenewal returns how long a renewal takes, or clientTimeout if it fails.
func timedRenewal(b *Backend, lease driver.Lease) time.Duration {
	ctx, cancel := context.WithTimeout(context.Background(), clientTimeout)
	defer cancel()
	start, batch := time.Now(), []driver.Renewal{{Lease: lease}}
	if b.Extend(ctx, batch); batch[0].Err != nil {
		<-ctx.Done()
	}
	return time.Since(start)
}

// startDirect starts a cluster whose network has no faults.
func startDirect(t *testing.T, size int) *testCluster {
	c := newCluster(t, size)
	c.direct = true
	return c.startAll()
}

func TestSlowLeaderIsReplaced(t *testing.T) {
	t.Parallel()
	cases := []struct{ heartbeat, delay time.Duration }{
		{500 * ms, 300 * ms},
		{500 * ms, 1700 * ms},
		{500 * ms, 20 * time.Second},
		{3 * time.Second, 1700 * ms},
		{500 * ms, time.Second},
		{500 * ms, 2100 * ms},
		{100 * ms, 300 * ms},
		{100 * ms, 1700 * ms},
		{3 * time.Second, 300 * ms},
		{3 * time.Second, 5 * time.Second},
	}
	for _, tc := range cases[:longtest.Pick(4, len(cases))] {
		inBubbles(t, fmt.Sprint(tc.heartbeat, " ", tc.delay), func(t *testing.T) {
			c := newCluster(t, 3, heartbeatOf(tc.heartbeat))
			c.direct = true
			for i := range 3 {
				c.start(i)
			}
			time.Sleep(3 * tc.heartbeat)
			c.waitAllReady()
			slow, _, _ := c.roles()
			b := c.backend(slow) // it must forward calls while it waits for its disk
			lease := grant(t, b, "k", "a")
			c.slowSyncs(tc.delay, slow)
			for start := time.Now(); timedRenewal(b, lease) != 0; {
				if time.Since(start) >= survivableOutage {
					t.Fatalf("renewals are still slow; the node reports %+v", c.node(slow).Stats())
				}
			}
			if c.node(slow).Stats().Leader {
				t.Error("the slow node still leads")
			}
		})
	}
}

func TestIsolatedSlowWritesMoveNothing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startDirect(t, 3)
		leader, _, _ := c.roles()
		b, term := c.backend(leader), c.node(leader).Stats().Term
		lease := grant(t, b, "k", "a")
		for range 2 {
			c.slowSyncs(1700*ms, leader)
			time.AfterFunc(ms, func() { c.slowSyncs(0, leader) })
			for range 5 {
				must(t, extend(b, lease))
			}
		}
		if s := c.node(leader).Stats(); !s.Leader || s.Term != term {
			t.Errorf("the leader of term %d reports %+v", term, s)
		}
	})
}

func TestSlowNodeCampaignsLast(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startDirect(t, 3)
		leader, slow, fast := c.roles()
		c.slowSyncs(300*ms, slow)
		grant(t, c.backend(leader), "k", "a")
		time.Sleep(400 * ms)
		c.kill(leader)
		c.start(leader)
		waitReady(t, c.node(fast))
		if c.node(slow).Stats().Leader {
			t.Error("the slow node was elected")
		}
	})
}

// In these cases no other leader would be faster.
func TestSlowDisksCauseNoElections(t *testing.T) {
	t.Parallel()
	const leader, follower, other = 0, 1, 2
	for name, tc := range map[string]struct {
		size       int
		slow, dead []int
		writes     time.Duration // slow ones for each entry
	}{
		"follower":        {size: 3, slow: []int{follower}},
		"both followers":  {size: 3, slow: []int{follower, other}, writes: 1},
		"needed follower": {size: 3, slow: []int{follower}, dead: []int{other}, writes: 1},
		"needed leader":   {size: 3, slow: []int{leader}, dead: []int{other}, writes: 1},
		"all":             {size: 3, slow: []int{leader, follower, other}, writes: 2},
		"single node":     {size: 1, slow: []int{leader}, writes: 1},
	} {
		for _, delay := range longtest.Pick([]time.Duration{1700 * ms}, []time.Duration{600 * ms, 1700 * ms, 1950 * ms, 5 * time.Second}) {
			if name == "all" && delay > 2*time.Second {
				continue // the leader resigns before the others know that they are slow too
			}
			inBubbles(t, fmt.Sprint(name, " ", delay), func(t *testing.T) {
				c := startDirect(t, tc.size)
				first, _, _ := c.roles()
				b, term := c.backend(first), c.node(first).Stats().Term
				lease := grant(t, b, "k", "a")
				for _, i := range tc.dead {
					c.kill((first + i) % tc.size)
				}
				for _, i := range tc.slow {
					c.slowSyncs(delay, (first+i)%tc.size)
				}
				for end := time.Now().Add(longtest.Pick(3*delay, time.Minute)); time.Now().Before(end); time.Sleep(300 * ms) {
					start := time.Now()
					must(t, extend(b, lease))
					if took := time.Since(start); took > 2*tc.writes*delay { // one entry may be ahead of it
						t.Fatalf("a call took %v", took)
					}
				}
				if s := c.node(first).Stats(); !s.Leader || s.Term != term {
					t.Errorf("the leader of term %d reports %+v", term, s)
				}
			})
		}
	}
}

func TestSlowDisksElectALeader(t *testing.T) {
	t.Parallel()
	for _, slowNodes := range []int{1, 2} {
		for _, delay := range longtest.Pick([]time.Duration{400 * ms}, []time.Duration{100 * ms, 400 * ms, 1700 * ms}) {
			inBubbles(t, fmt.Sprint(slowNodes, " ", delay), func(t *testing.T) {
				c := startDirect(t, 3)
				leader, follower, other := c.roles()
				b := c.backend(other)
				lease := grant(t, b, "k", "a")
				c.slowSyncs(delay, []int{follower, other}[:slowNodes]...)
				time.Sleep(time.Second + 2*delay)
				c.kill(leader)
				waitReady(t, c.node(other))
				must(t, extend(b, lease))
			})
		}
	}
}

// fill acquires locks whose entries have about this many bytes.
func fill(tb testing.TB, b *Backend, size int) (locks int) {
	const lockSize, perEntry = 2 << 10, 64
	name := strings.Repeat("x", lockSize/2)
	for ; locks*lockSize < size; locks += perEntry {
		reqs := make([]driver.Request, perEntry)
		for i := range reqs {
			reqs[i] = request(fmt.Sprint(locks+i), name)
			reqs[i].Manager = name
		}
		_, err := b.AcquireAll(tb.Context(), reqs)
		must(tb, err)
	}
	return locks
}

// throttle limits the connections from one node to another.
func (c *testCluster) throttle(from, to, bitsPerSecond int) {
	c.slowDown(addrOf(from), addrOf(to), 4096*8*time.Second/time.Duration(bitsPerSecond))
}

// dropLog leaves the leader only a snapshot to send.
func (c *testCluster) dropLog(leader int) {
	n := c.node(leader)
	for range engine.CachedEntries {
		must(c.tb, n.Ready(c.tb.Context()))
	}
	conf := n.raft.ReloadableConfig()
	conf.TrailingLogs = 1
	must(c.tb, n.raft.ReloadConfig(conf))
	must(c.tb, n.raft.Snapshot().Error())
}

func (c *testCluster) awaitLocks(i, locks int) {
	c.tb.Helper()
	for end := time.Now().Add(2 * time.Minute); c.node(i).Stats().Locks != locks; time.Sleep(100 * ms) {
		if time.Now().After(end) {
			c.tb.Fatalf("node %d has %d of %d locks", i, c.node(i).Stats().Locks, locks)
		}
	}
}

func TestFollowerCatchesUp(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		size, bandwidth        int
		syncDelay              time.Duration
		snapshot, joins, alone bool
	}{
		"entries":               {size: longtest.Pick(1200<<10, 8<<20), bandwidth: longtest.Pick[int](3e6, 10e6)},
		"entries at 256 kbit/s": {size: 128 << 10, bandwidth: 256e3},
		"needed for a majority": {size: 256 << 10, bandwidth: 500e3, alone: true},
		"snapshot":              {size: 256 << 10, bandwidth: 500e3, snapshot: true},
		"new node":              {size: 256 << 10, bandwidth: 500e3, snapshot: true, joins: true},
		"slow disk":             {size: 128 << 10, bandwidth: 1e9, syncDelay: 3 * time.Second},
	} {
		inBubbles(t, name, func(t *testing.T) {
			c := newCluster(t, 3)
			c.policy = engine.DefaultCompaction
			leader, late, other := c.startAll().roles()
			if tc.joins {
				late = 3
			}
			c.kill(late)
			locks := fill(t, c.backend(leader), tc.size)
			if tc.snapshot {
				c.dropLog(leader)
			}
			term := c.node(leader).Stats().Term
			c.throttle(leader, late, tc.bandwidth)
			c.start(late)
			c.slowSyncs(tc.syncDelay, late)
			if tc.alone {
				time.Sleep(time.Second)
				c.kill(other)
			}
			c.awaitLocks(late, locks)
			waitReady(t, c.node(late))
			if got := c.node(leader).Stats().Term; got != term || tc.snapshot != (c.disks[late].snapshot.Load() != nil) {
				t.Errorf("term %d followed term %d; the follower has a snapshot: %v", got, term, c.disks[late].snapshot.Load() != nil)
			}
		})
	}
}

func TestFollowerVotesAfterItsSnapshotStalls(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.policy = engine.DefaultCompaction
		leader, late, other := c.startAll().roles()
		c.kill(late)
		locks := fill(t, c.backend(leader), 256<<10)
		c.dropLog(leader)
		c.throttle(leader, late, 256e3)
		c.start(late)
		time.Sleep(3 * time.Second)
		c.isolate(leader)
		waitReady(t, c.node(other))
		c.awaitLocks(late, locks)
	})
}

func TestLargeReadsDoNotDelayRenewals(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.policy = engine.DefaultCompaction
		leader, follower, _ := c.startAll().roles()
		b := c.backend(follower)
		locks := fill(t, b, 256<<10)
		lease := grant(t, b, "k", "a")
		time.Sleep(time.Second)
		c.throttle(leader, follower, 400e3) // one response takes 3s
		var reads sync.WaitGroup
		reads.Go(func() {
			if list, err := b.List(t.Context(), "", "", 0); err != nil || len(list) != locks+1 {
				t.Errorf("listed %d of %d keys: %v", len(list), locks+1, err)
			}
		})
		for range 5 {
			time.Sleep(500 * ms)
			if took := timedRenewal(b, lease); took >= clientTimeout {
				t.Errorf("a renewal took %v", took)
			}
		}
		reads.Wait()
	})
}
