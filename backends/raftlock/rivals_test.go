package raftlock

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// withoutReports makes the peers look like an older release, which reports no leases.
func withoutReports(cfg *Config) {
	dial := cfg.Dial
	cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		return reportless{conn}, nil
	}
}

type reportless struct{ net.Conn }

func (c reportless) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	copy(p, strings.NewReplacer(`"remains"`, `"unknown"`, `"halted"`, `"absent"`).Replace(string(p[:n])))
	return n, err
}

// The maximum TTL is two hours, and the other cluster has a lease of one.
func TestConflictOutlastsTheOtherCluster(t *testing.T) {
	const formerPeer = "whose leases may still run"
	all := withPeers(0, 1, 2, 3, 4)
	lone := func(c *testCluster, own, other func(*Config)) {
		c.runAlone(0, 1)
		c.start(0, withPeers(0, 1), own)
		c.start(1, other)
		time.Sleep(4 * time.Second)
		c.wipe(1)
		c.start(1, withPeers(0, 1))
	}
	// larger leaves n0 to n2 in conflict with n3 and n4.
	larger := func(c *testCluster) driver.Lease {
		c.startAll().startEach(withPeers(3, 4), 3, 4)
		waitReady(c.tb, c.node(4))
		lease := grant(c.tb, c.backend(3), "k", "a")
		c.killAll()
		c.startEach(all, 0, 1, 2, 3, 4)
		time.Sleep(4 * time.Second)
		return lease
	}
	merge := func(c *testCluster) {
		c.wipe(3)
		c.wipe(4)
		c.start(3, all)
	}
	for name, tc := range map[string]struct {
		setup func(*testing.T, *testCluster)
		pause time.Duration
	}{
		"the other still grants":    {func(_ *testing.T, c *testCluster) { lone(c, withPeers(0, 1), withPeers()) }, 2 * time.Hour},
		"the other reports nothing": {func(_ *testing.T, c *testCluster) { lone(c, withoutReports, withPeers()) }, 2 * time.Hour},
		"two larger clusters": {func(t *testing.T, c *testCluster) {
			larger(c)
			c.wipe(3)
			c.wantNoGrantFor(t, 3*time.Second, 0, 1, 2)
			c.kill(1)
			c.start(1, all)
			c.wantRefusal(t, 1, formerPeer)
			merge(c)
		}, time.Hour},
		"a member of the other still grants": {func(_ *testing.T, c *testCluster) {
			larger(c)
			c.kill(4)
			c.start(4, withPeers(3, 4))
			time.Sleep(4 * time.Second)
			merge(c)
		}, 2 * time.Hour},
		"a member of the other is unseen": {func(_ *testing.T, c *testCluster) {
			for i := range 3 {
				c.block(addrOf(i), addrOf(4))
			}
			larger(c)
			must(c.tb, c.node(3).TransferLeadership(c.tb.Context(), "n3"))
			time.Sleep(8 * time.Second)
			merge(c)
		}, 2 * time.Hour},
		"the other is gone and its leases end": {func(t *testing.T, c *testCluster) {
			lease := larger(c)
			must(t, c.node(3).Restore(t.Context(), Backup{GrantDelay: 10 * time.Second}))
			must(t, c.backend(3).Release(t.Context(), lease))
			time.Sleep(time.Second)
			c.wipe(3)
			c.wipe(4)
			c.wantNoGrantFor(t, 8*time.Second, 0)
			time.Sleep(3 * time.Second)
		}, 0},
		"the other corrects its list": {func(_ *testing.T, c *testCluster) {
			larger(c)
			c.kill(3)
			c.kill(4)
			time.Sleep(3 * time.Second)
			c.startEach(withPeers(3, 4), 3, 4)
		}, 0},
		"this one corrects its list": {func(_ *testing.T, c *testCluster) {
			larger(c)
			c.killAll()
			c.startAll()
		}, 0},
		"a lone node corrects its list": {func(_ *testing.T, c *testCluster) {
			c.runAlone(0, 3)
			c.startEach(withPeers(0, 3), 0, 3)
			time.Sleep(3 * time.Second)
			c.killAll()
			c.startAll()
		}, 0},
		"a larger cluster admits a lone node": {func(_ *testing.T, c *testCluster) {
			c.startAll().runAlone(3)
			c.killAll()
			c.startEach(all, 0, 1, 2, 3)
			time.Sleep(3 * time.Second)
			merge(c)
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, withMaxTTL(2*time.Hour))
				tc.setup(t, c)
				time.Sleep(3 * time.Second)
				c.wantPause(t, 0, tc.pause)
				c.wantPause(t, 1, tc.pause)
			})
		})
	}
}

func TestRestoreWarnsOfARaisedMaxTTL(t *testing.T) {
	for path, restore := range restorePaths {
		t.Run(path, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				backup := backupFrom(t, newCluster(t, 1, withMaxTTL(time.Hour)).startAll().node(0).Snapshot)
				for _, tt := range []struct {
					maxTTL, delay time.Duration
					warns         bool
				}{{0, time.Hour, true}, {0, time.Minute, false}, {time.Hour, time.Hour, false}, {2 * time.Hour, time.Hour, false}} {
					var log bytes.Buffer
					backup.GrantDelay = tt.delay
					n, err := restore(t, backup, withMaxTTL(tt.maxTTL), func(cfg *Config) { cfg.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
					must(t, err)
					must(t, n.Close())
					if strings.Contains(log.String(), "if max-ttl was raised") != tt.warns {
						t.Errorf("%+v: the log is %s", tt, &log)
					}
				}
			})
		})
	}
}
