package raftlock

import (
	"errors"
	"testing"
	"time"
)

// wantPause checks the pause to the minute, and that it holds back grants.
func (c *testCluster) wantPause(t *testing.T, i int, want time.Duration) {
	t.Helper()
	waitReady(t, c.node(i))
	if paused := c.node(i).Stats().GrantsPaused; paused.Round(time.Minute) != want {
		t.Fatalf("node %d is paused for %v, want %v", i, paused, want)
	}
	if want == 0 {
		grant(t, c.backend(i), "free"+addrOf(i), "o")
	} else {
		wantError(t, tryAcquire(c.backend(i), "free", "o"), ErrRestoring, "")
	}
}

// The old cluster has a maximum TTL of two hours, and the new nodes one of an hour.
func TestNewClusterWaitsForTheOneItMet(t *testing.T) {
	hour := withMaxTTL(time.Hour)
	// meet lets the empty n2 see the cluster, which then loses all its disks.
	meet := func(c *testCluster, change func(*Config)) {
		c.wipe(1)
		c.wipe(2)
		time.Sleep(3 * time.Second)
		c.start(2, hour, change)
		time.Sleep(3 * time.Second)
		c.wipe(0)
		c.kill(2)
	}
	for name, tc := range map[string]struct {
		setup func(*testCluster)
		pause time.Duration
	}{
		"wiped in turn": {func(c *testCluster) {
			for i := range 3 {
				c.wipe(i)
				c.start(i, hour)
				time.Sleep(50 * time.Millisecond)
			}
		}, 2 * time.Hour},
		"only probed": {func(c *testCluster) {
			c.movedTo[2] = addrOf(4)
			meet(c, withPeers(0, 1, 4))
			c.movedTo[2] = ""
			c.startEach(hour, 0, 1, 2)
		}, 2 * time.Hour},
		"only dialled": {func(c *testCluster) { meet(c, withPeers()); c.startEach(hour, 0, 1, 2) }, 2 * time.Hour},
		"restored": {func(c *testCluster) {
			meet(c, hour)
			c.startEach(withRestore(Backup{GrantDelay: time.Minute}), 0, 1, 2)
		}, time.Minute},
		"joined": {func(c *testCluster) { c.wipe(2); c.start(2, hour) }, 0},
		"listed by mistake": {func(c *testCluster) {
			c.movedTo[2] = addrOf(4)
			meet(c, withPeers(0, 4))
			c.start(2, withPeers(4))
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, c *testCluster) {
				tc.setup(c)
				c.wantPause(t, 2, tc.pause)
			}, withMaxTTL(2*time.Hour))
		})
	}
}

// The leader has reached n0, but sent it no entry.
func TestJoiningNodeDoesNotRecreateItsCluster(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		old := c.node(0).currentCluster()
		c.wipe(0)
		c.wipe(1)
		n := c.start(0)
		time.Sleep(time.Second)
		must(t, n.adoptCluster(old))
		c.wipe(2)
		c.startEach(withPeers(0, 1, 2), 1, 2)
		c.wantNoGrantFor(t, 10*time.Second, 0)
		c.wipe(0)
		c.start(0)
		c.wantPause(t, 0, 24*time.Hour)
	})
}

func TestPauseIfEmpty(t *testing.T) {
	pause := func(cfg *Config) { cfg.PauseIfEmpty = true }
	wipeAll := func(c *testCluster) {
		c.killAll()
		for i := range 3 {
			c.wipe(i)
		}
	}
	for name, tc := range map[string]struct {
		setup func(*testCluster)
		pause time.Duration
	}{
		"all restart":        {func(c *testCluster) { c.killAll(); c.startEach(pause, 0, 1, 2) }, 0},
		"one is empty":       {func(c *testCluster) { c.wipe(2); c.start(2, pause) }, 0},
		"all are empty":      {func(c *testCluster) { wipeAll(c); c.startEach(pause, 0, 1, 2) }, 2 * time.Hour},
		"one founder has it": {func(c *testCluster) { wipeAll(c); c.start(0); c.start(1, pause); c.start(2) }, 2 * time.Hour},
		"standalone":         {func(c *testCluster) { wipeAll(c); c.start(2, withoutPort, pause) }, 2 * time.Hour},
		"restored": {func(c *testCluster) {
			wipeAll(c)
			for i := range 3 {
				c.start(i, pause, withRestore(Backup{GrantDelay: time.Minute}))
			}
		}, time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, c *testCluster) {
				tc.setup(c)
				c.wantPause(t, 2, tc.pause)
			}, withMaxTTL(2*time.Hour))
		})
	}
}

// A node that cannot record its cluster must not have one, or a loss would go unnoticed.
func TestOnClusterPrecedesTheCluster(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		full := errors.New("full")
		failing := func(cfg *Config) { cfg.OnCluster = func(string) error { return full } }
		c := newCluster(t, 1)
		n := c.start(0, failing)
		<-n.Done()
		if !errors.Is(n.Err(), full) || n.Stats().ClusterID != "" {
			t.Errorf("the node has stopped with %v, in cluster %q", n.Err(), n.Stats().ClusterID)
		}
		waitReady(t, c.start(0))
		c.kill(0)
		_, err := c.tryStart(0, failing)
		wantError(t, err, full, "")
	})
}
