package raftlock

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
	"github.com/go-dlm/dlm/driver"
)

func withoutPort(cfg *Config) {
	cfg.Listener.Close()
	cfg.Listener, cfg.Peers = nil, nil
}

// runAlone runs nodes once as the packaged unit does, and returns a lease on "k" from each.
func (c *testCluster) runAlone(nodes ...int) map[int]driver.Lease {
	leases := make(map[int]driver.Lease)
	for _, i := range nodes {
		c.start(i, withoutPort)
		leases[i] = grant(c.tb, c.backend(i), "k", fmt.Sprint("holder", i))
		c.kill(i)
	}
	return leases
}

func (c *testCluster) startEach(change func(*Config), nodes ...int) {
	for _, i := range nodes {
		c.start(i, change)
	}
}

func (c *testCluster) wipe(i int) {
	c.kill(i)
	c.disks[i] = newMemDisk()
}

// wantRefusal checks every way to get a grant from a node, and every report.
func (c *testCluster) wantRefusal(t *testing.T, i int, text string) {
	t.Helper()
	ctx, n, b := t.Context(), c.node(i), c.backend(i)
	_, resizeErr := b.Resize(ctx, driver.Request{Key: "s", Owner: "o", TTL: time.Hour, Limit: 3}, 2)
	_, multiErr := b.AcquireAll(ctx, []driver.Request{request("a", "o"), request("b", "o")})
	listening, stop := context.WithTimeout(ctx, time.Minute)
	defer stop()
	for _, err := range []error{tryAcquire(b, "free", "o"), resizeErr, multiErr} {
		wantError(t, err, driver.ErrNotApplied, text)
	}
	wantError(t, b.Listen(listening, "m", func(driver.Event) {}), nil, text)
	wantError(t, n.Ready(ctx), nil, text)
	wantFinding(t, b, "membership", driver.SeverityCritical)
	if status, err := n.Status(ctx); err != nil || !strings.Contains(status.Problem, text) || !n.Stats().Refusing {
		t.Errorf("node %d has the status %+v, %v; want the problem %q", i, status, err, text)
	}
}

// wantNoGrantFor polls the nodes from their first moment.
func (c *testCluster) wantNoGrantFor(t *testing.T, d time.Duration, nodes ...int) {
	t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		for _, i := range nodes {
			wantError(t, tryAcquire(c.backend(i), "free", "o"), driver.ErrNotApplied, "")
		}
	}
}

const (
	foreignPeer = "a listed peer belongs to another cluster"
	silentPeer  = "cannot tell whether a listed peer does too"
	claimed     = "another cluster has a member at its peer address"
)

func TestSplitClusterGrantsNothing(t *testing.T) {
	all := withPeers(0, 1, 2)
	for name, tc := range map[string]struct {
		setup    func(*testCluster)
		refusing map[int]string
		serving  []int
	}{
		"all ran alone": {
			setup:    func(c *testCluster) { c.runAlone(0, 1, 2); c.startEach(all, 0, 1, 2) },
			refusing: map[int]string{0: foreignPeer, 1: foreignPeer, 2: foreignPeer},
		},
		"two compete for a new third": {
			setup:    func(c *testCluster) { c.runAlone(0, 1); c.startEach(all, 2, 0, 1) },
			refusing: map[int]string{0: foreignPeer, 1: foreignPeer, 2: "peers belong to different clusters"},
		},
		"a new node comes before the second that ran alone": {
			setup: func(c *testCluster) {
				c.runAlone(0, 1)
				c.startEach(all, 0, 2)
				time.Sleep(3 * time.Second)
				c.start(1)
			},
			refusing: map[int]string{0: foreignPeer, 1: foreignPeer, 2: "peers belong to different clusters"},
		},
		"the lists overlap in a new node": {
			setup: func(c *testCluster) {
				c.runAlone(0, 1)
				c.start(2, withPeers(0, 2))
				c.start(1, withPeers(1, 2))
				time.Sleep(3 * time.Second)
				waitReady(c.tb, c.start(0, withPeers(0, 2)))
			},
			refusing: map[int]string{1: foreignPeer}, serving: []int{0, 2},
		},
		"a node is added to a lone one just before a conflict": {
			setup: func(c *testCluster) {
				c.runAlone(0, 1)
				c.start(1, withPeers())
				leader, joining := c.start(0), c.start(2, withPeers(0, 2))
				time.Sleep(3 * time.Second)
				must(c.tb, leader.raft.AddNonvoter(joining.self.RaftID(), joining.self.RaftAddr(), 0, 0).Error())
				time.Sleep(3 * time.Second)
			},
			refusing: map[int]string{0: foreignPeer, 2: "gives it no vote"}, serving: []int{1},
		},
		"the peers are down": {
			setup:    func(c *testCluster) { c.runAlone(0); c.start(0) },
			refusing: map[int]string{0: silentPeer},
		},
		"the peers are unreachable": {
			setup:    func(c *testCluster) { c.runAlone(0, 1); c.isolate(0); c.startEach(all, 0, 1) },
			refusing: map[int]string{0: silentPeer, 1: silentPeer},
		},
		"the peers run alone without a port": {
			setup:    func(c *testCluster) { c.runAlone(0); c.startEach(withoutPort, 1, 2); c.start(0) },
			refusing: map[int]string{0: silentPeer}, serving: []int{1, 2},
		},
		"the peers run alone with a port": {
			setup:    func(c *testCluster) { c.runAlone(0, 1, 2); c.startEach(withPeers(), 1, 2); c.start(0) },
			refusing: map[int]string{0: foreignPeer}, serving: []int{1, 2},
		},
		"the hosts are images of one that ran alone": {
			setup: func(c *testCluster) {
				c.runAlone(0)
				c.disks[1] = c.disks[0].clone(c.tb)
				c.startEach(withPeers(0, 1), 0, 1)
			},
			refusing: map[int]string{0: "copy of this node's data", 1: "copy of this node's data"},
		},
		"a lone node lists a real cluster": {
			setup:    func(c *testCluster) { c.startAll().runAlone(3); c.start(3, withPeers(0, 1, 2, 3)) },
			refusing: map[int]string{3: foreignPeer}, serving: []int{0, 1, 2},
		},
		"a member lists a lone node": {
			setup: func(c *testCluster) {
				c.startAll().runAlone(3)
				c.kill(2)
				c.startEach(withPeers(0, 1, 2, 3), 2, 3)
			},
			refusing: map[int]string{3: foreignPeer}, serving: []int{0, 1, 2},
		},
		"a member lists only another cluster": {
			setup: func(c *testCluster) {
				c.startAll().startEach(withPeers(3, 4), 3, 4)
				waitReady(c.tb, c.node(3))
				c.kill(2)
				waitReady(c.tb, c.start(2, withPeers(3, 4)))
				wantFinding(c.tb.(*testing.T), c.backend(2), "membership", driver.SeverityWarning)
			},
			serving: []int{0, 1, 2, 3, 4},
		},
		"two clusters list each other": {
			setup: func(c *testCluster) {
				c.startAll().startEach(withPeers(3, 4), 3, 4)
				waitReady(c.tb, c.node(3))
				waitReady(c.tb, c.node(4))
				c.killAll()
				c.startEach(withPeers(0, 1, 2, 3, 4), 0, 1, 2, 3, 4)
			},
			refusing: map[int]string{0: foreignPeer, 1: foreignPeer, 2: foreignPeer, 3: foreignPeer, 4: foreignPeer},
		},
		"a wiped member has no peers": {
			setup:    func(c *testCluster) { c.startAll().wipe(2); c.start(2, withPeers()) },
			refusing: map[int]string{2: claimed}, serving: []int{0, 1},
		},
		"a wiped leader lists only itself": {
			setup: func(c *testCluster) {
				must(c.tb, c.startAll().node(0).TransferLeadership(c.tb.Context(), "n2"))
				c.wipe(2)
				c.start(2, withPeers(2))
			},
			refusing: map[int]string{2: claimed}, serving: []int{0, 1},
		},
		"a wiped member ran alone": {
			setup:    func(c *testCluster) { c.startAll().wipe(2); c.runAlone(2); c.start(2, withPeers()) },
			refusing: map[int]string{2: claimed}, serving: []int{0, 1},
		},
		"two wiped members list only each other": {
			setup: func(c *testCluster) {
				c.startAll().wipe(1)
				c.wipe(2)
				time.Sleep(3 * time.Second)
				c.startEach(withPeers(1, 2), 1, 2)
				time.Sleep(1200 * time.Millisecond) // a round of n0's election
			},
			refusing: map[int]string{1: claimed, 2: claimed},
		},
		"a node of a former cluster returns": {
			setup: func(c *testCluster) {
				c.startAll().killAll()
				c.disks[3] = c.disks[0]
				c.disks[0], c.disks[1], c.disks[2] = newMemDisk(), newMemDisk(), newMemDisk()
				c.startAll()
				time.Sleep(2 * time.Second)
				c.start(3)
				time.Sleep(3 * time.Second)
			},
			serving: []int{0, 1, 2},
		},
		"a lone node waits to be added": {
			setup:    func(c *testCluster) { c.runAlone(0); c.start(0, awaitAdd) },
			refusing: map[int]string{0: "has one of its own"},
		},
		"a wiped member lists another cluster": {
			setup: func(c *testCluster) {
				c.startAll().startEach(withPeers(3, 4), 3, 4)
				waitReady(c.tb, c.node(3))
				must(c.tb, c.node(0).TransferLeadership(c.tb.Context(), "n0"))
				c.wipe(2)
				c.start(2, withPeers(3, 4))
			},
			refusing: map[int]string{2: claimed}, serving: []int{0, 1, 3, 4},
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3)
				tc.setup(c)
				c.wantNoGrantFor(t, 2*time.Second, slices.Collect(maps.Keys(tc.refusing))...)
				for i, text := range tc.refusing {
					c.wantRefusal(t, i, text)
				}
				for _, i := range tc.serving {
					waitReady(t, c.node(i))
					grant(t, c.backend(i), fmt.Sprint("key", i), "o")
				}
			})
		})
	}
}

// Locks survive the wait for new peers. In a conflict they can only be released.
func TestRefusingNodeAndItsLeases(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		leases := c.runAlone(0, 1)
		c.start(0)
		b := c.backend(0)
		must(t, extend(b, leases[0]))
		c.start(1)
		time.Sleep(2 * time.Second)
		wantError(t, extend(b, leases[0]), ErrSplitCluster, "has leases for another 59m5")
		must(t, b.Release(t.Context(), leases[0]))
		time.Sleep(time.Second)
		c.wantRefusal(t, 0, "This node has no leases.")
	})
}

// The operator keeps n0, whose tokens are the lowest.
func TestMergeKeepsLeasesAndTokens(t *testing.T) {
	for name, tc := range map[string]struct{ release, aheadOfClock, restart bool }{
		"after the leases are released":   {release: true},
		"with tokens ahead of the clock":  {release: true, aheadOfClock: true},
		"without waiting for the leases":  {},
		"with a restart of the kept node": {aheadOfClock: true, restart: true},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3)
				c.runAlone(0)
				if c.start(1, withoutPort); tc.aheadOfClock {
					must(t, c.node(1).apply(t.Context(), Backup{TokenFloor: 8e15}.op(state.Restore)).Err)
				}
				req := request("other", "b")
				req.TTL = 10 * time.Second
				waitReady(t, c.node(1))
				lease, err := c.backend(1).Acquire(t.Context(), req)
				must(t, err)
				deadline := time.Now().Add(req.TTL)
				c.kill(1)
				c.startEach(withPeers(0, 1, 2), 0, 1, 2)
				if time.Sleep(3 * time.Second); tc.release {
					must(t, c.backend(1).Release(t.Context(), lease))
					time.Sleep(time.Second)
				}
				if c.wipe(1); tc.restart {
					c.kill(0)
					c.start(0)
				}
				c.start(1)
				c.waitAllReady()
				next, err := c.backend(2).Acquire(t.Context(), request("other", "c"))
				for !tc.release && errors.Is(err, ErrRestoring) {
					time.Sleep(time.Second)
					next, err = c.backend(2).Acquire(t.Context(), request("other", "c"))
				}
				if must(t, err); next.Token <= lease.Token || time.Now().Before(deadline) != tc.release {
					t.Errorf("token %d follows %d, %v before its deadline", next.Token, lease.Token, time.Until(deadline))
				}
				wantError(t, tryAcquire(c.backend(1), "k", "c"), driver.ErrHeld, "")
			})
		})
	}
}

// Nobody sees a node that runs alone without a port. Its tokens came from the clock.
func TestTokensRiseAboveThoseOfAJoiningHost(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		c.wipe(2)
		alone := c.runAlone(2)[2]
		c.wipe(2)
		wantVoters(t, c.start(2), "n0 n1 n2")
		if token := grant(t, c.backend(2), "k", "a").Token; token <= alone.Token {
			t.Errorf("token %d follows %d", token, alone.Token)
		}
	})
}

func TestShrunkClusterDoesNotWaitForItsFormerPeers(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		for _, name := range []string{"n1", "n2"} {
			must(t, c.node(0).RemoveMember(t.Context(), name))
		}
		c.killAll()
		wantVoters(t, c.start(0), "n0")
		c.wipe(1)
		c.runAlone(1)
		c.start(1)
		time.Sleep(time.Second)
		c.wantRefusal(t, 0, foreignPeer)
	})
}

// forgetRecords leaves what the first release with Raft stored.
func (d *memDisk) forgetRecords(tb testing.TB) {
	must(tb, d.Set(recordKey, nil))
	must(tb, d.Set([]byte("MemberMaxTTL"), nil))
}

func TestShrinkUnderAnOlderReleaseIsRecovered(t *testing.T) {
	shrink := func(c *testCluster) {
		c.startAll()
		for _, name := range []string{"n1", "n2"} {
			must(c.tb, c.node(0).RemoveMember(c.tb.Context(), name))
		}
	}
	runAlone := func(change func(*Config)) func(*testCluster) {
		return func(c *testCluster) { waitReady(c.tb, c.start(0, change)) }
	}
	gainPort := func(c *testCluster) { c.runAlone(0); runAlone(withPeers())(c) }
	for name, tc := range map[string]struct {
		setup             func(*testCluster)
		compact, recorded bool
		then              func(*Config)
		grants            bool
	}{
		"shrunk":                         {setup: shrink, grants: true},
		"shrunk and compacted":           {setup: shrink, compact: true, grants: true},
		"shrunk, and once added":         {setup: shrink, then: awaitAdd, grants: true},
		"ran alone":                      {setup: runAlone(withoutPort)},
		"ran alone and compacted":        {setup: runAlone(withoutPort), compact: true},
		"had a port and compacted":       {setup: runAlone(withPeers()), compact: true},
		"gained a port":                  {setup: gainPort},
		"gained a port in a new release": {setup: gainPort, compact: true, recorded: true},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3)
				tc.setup(c)
				time.Sleep(time.Second)
				if tc.compact {
					grant(t, c.backend(0), "before", "o")
					must(t, c.node(0).raft.Snapshot().Error())
				}
				c.killAll()
				if !tc.recorded {
					c.disks[0].forgetRecords(t)
				}
				if tc.then != nil {
					c.configure = append(c.configure, tc.then)
				}
				for range 2 { // the first start decides for good
					c.start(0)
					if tc.grants {
						grant(t, c.backend(0), storage.NewID(), "o")
					} else {
						c.wantRefusal(t, 0, silentPeer)
					}
					c.kill(0)
				}
			})
		})
	}
}

// clone copies a data directory.
func (d *memDisk) clone(tb testing.TB) *memDisk {
	copied := newMemDisk()
	copied.identity = d.identity
	copied.snapshot.Store(d.snapshot.Load())
	first, _ := d.FirstIndex()
	last, _ := d.LastIndex()
	for index := max(first, 1); index <= last; index++ {
		entry := new(raft.Log)
		must(tb, d.GetLog(index, entry))
		must(tb, copied.StoreLog(entry))
	}
	term, _ := d.GetUint64([]byte("CurrentTerm"))
	must(tb, copied.SetUint64([]byte("CurrentTerm"), term))
	return copied
}

// The other members take a while to reach the node.
func TestWipedMemberCreatesNoCluster(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		leader, follower, other := c.roles()
		c.slowDown(addrOf(follower), addrOf(leader), 400*time.Millisecond)
		c.slowDown(addrOf(other), addrOf(leader), 400*time.Millisecond)
		c.wipe(leader)
		n := c.start(leader, withPeers())
		if time.Sleep(3 * time.Second); n.Stats().ClusterID != "" {
			t.Error("the node has created a cluster")
		}
		c.kill(leader)
		c.heal()
		wantVoters(t, c.start(leader), "n0 n1 n2")
	})
}
