package raftlock

import (
	"bytes"
	"context"
	"io"
	"net"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/driver"
)

func withMaxTTL(ttl time.Duration) func(*Config) { return func(cfg *Config) { cfg.MaxTTL = ttl } }

func withRestore(b Backup) func(*Config) { return func(cfg *Config) { cfg.Restore = &b } }

func backupFrom(t *testing.T, snapshot func(context.Context, io.Writer) error) Backup {
	t.Helper()
	time.Sleep(time.Millisecond) // grants take no fake time, and so outrun the clock
	var file bytes.Buffer
	must(t, snapshot(t.Context(), &file))
	backup, err := ReadBackup(&file)
	must(t, err)
	return backup
}

// restorePaths restore a backup into a new cluster of one node.
var restorePaths = map[string]func(*testing.T, Backup, ...func(*Config)) (*Node, error){
	"Config": func(t *testing.T, b Backup, configure ...func(*Config)) (*Node, error) {
		n, err := newCluster(t, 1, configure...).tryStart(0, withRestore(b))
		if err == nil {
			waitReady(t, n)
		}
		return n, err
	},
	"Node": func(t *testing.T, b Backup, configure ...func(*Config)) (*Node, error) {
		n := newCluster(t, 1, configure...).startAll().node(0)
		return n, n.Restore(t.Context(), b)
	},
}

func TestRestoreNeedsAFloorUnlessTheClockCoversIt(t *testing.T) {
	for path, restore := range restorePaths {
		for name, tt := range map[string]struct {
			ahead, wait time.Duration // of the old counter; before the restore
			change      func(*Backup)
			refusal     string
		}{
			"CounterAhead":      {time.Hour, 0, func(*Backup) {}, "ahead of the clock"},
			"FloorBelowCounter": {time.Hour, 0, func(b *Backup) { b.TokenFloor-- }, "ahead of the clock"},
			"ClockJustPassed":   {10 * time.Second, 10 * time.Second, func(*Backup) {}, "ahead of the clock"},
			"OlderRelease":      {time.Hour, 0, func(b *Backup) { b.Source.Taken = time.Time{} }, "ahead of the clock"},
			"ClockBehind":       {0, 0, func(b *Backup) { b.Source.Taken = b.Source.Taken.Add(time.Hour) }, "clock is behind"},
		} {
			t.Run(path+"/"+name, func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					old := newCluster(t, 1, withRestore(Backup{TokenFloor: time.Now().Add(tt.ahead).UnixMicro()})).startAll()
					backup := backupFrom(t, old.node(0).Snapshot)
					last := grant(t, old.backend(0), "k", "a").Token
					time.Sleep(tt.wait)
					backup.GrantDelay = 0
					tt.change(&backup)
					_, err := restore(t, backup)
					wantError(t, err, driver.ErrInvalid, tt.refusal)
					backup.TokenFloor = last
					n, err := restore(t, backup)
					must(t, err)
					if next := grant(t, backendOn(t, n), "k", "b").Token; next <= last {
						t.Errorf("token %d follows %d", next, last)
					}
				})
			})
		}
	}
}

func TestSecondRestoreWithTheSameFloor(t *testing.T) {
	for path, restore := range restorePaths {
		t.Run(path, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				backup := backupFrom(t, newCluster(t, 1).startAll().node(0).Snapshot)
				backup.TokenFloor, backup.GrantDelay = 5e15, 0
				last := backup.TokenFloor
				for range 2 {
					n, err := restore(t, backup)
					must(t, err)
					next := grant(t, backendOn(t, n), "k", "a").Token
					if next <= last {
						t.Errorf("token %d follows %d", next, last)
					}
					last = next
					time.Sleep(time.Millisecond)
				}
			})
		})
	}
}

// restartWith restarts nodes one at a time, and waits until all know their settings.
func (c *testCluster) restartWith(ttl time.Duration, nodes ...int) {
	for _, i := range nodes {
		must(c.tb, c.node(i).Close())
		waitReady(c.tb, c.start(i, withMaxTTL(ttl)))
	}
	time.Sleep(3 * c.node(0).cfg.stallTimeout())
}

// Each case starts with a maximum TTL of one hour. It returns the pause that a
// backup from node 0 must give, or 0 for what remains of the lease on "k".
func TestPauseIsTheLongestLeaseThatCanStillRun(t *testing.T) {
	for name, prepare := range map[string]func(*testing.T, *testCluster) time.Duration{
		"Lowered": func(_ *testing.T, c *testCluster) time.Duration {
			c.restartWith(time.Minute, 0, 1, 2)
			return time.Minute
		},
		"RaisedOnAFollower": func(t *testing.T, c *testCluster) time.Duration {
			must(t, c.node(0).TransferLeadership(t.Context(), "n0"))
			c.restartWith(2*time.Hour, 1)
			return 2 * time.Hour
		},
		"LoweredOnSome": func(t *testing.T, c *testCluster) time.Duration {
			c.restartWith(time.Minute, 0, 1)
			must(t, c.node(0).TransferLeadership(t.Context(), "n0"))
			return time.Hour
		},
		"LoweredWhileOneIsDown": func(t *testing.T, c *testCluster) time.Duration {
			c.restartWith(time.Minute, 0, 1)
			must(t, c.node(2).Close())
			c.restartWith(time.Minute, 0)
			return time.Hour
		},
		"LeaseFromBefore": func(t *testing.T, c *testCluster) time.Duration {
			grant(t, c.backend(0), "k", "a")
			c.restartWith(time.Minute, 0, 1, 2)
			return 0
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, c *testCluster) {
				want := prepare(t, c)
				check := func(b Backup, stale bool, remaining func() time.Duration) {
					t.Helper()
					if expected := max(want, remaining()); b.GrantDelay != expected || b.Source.Stale != stale {
						t.Errorf("read %+v, want a delay of %v and stale=%v", b, expected, stale)
					}
				}
				remaining := func() (d time.Duration) {
					for _, key := range c.node(0).fsm.query(state.Query{Limit: 1}) {
						d = key.Holders[0].Remaining
					}
					return d
				}
				check(backupFrom(t, c.node(0).Snapshot), false, remaining)
				atLoss := remaining()
				c.killAll()
				survivor := c.start(0, withMaxTTL(time.Minute))
				wantError(t, survivor.Snapshot(t.Context(), io.Discard), ErrNoLeader, "")
				check(backupFrom(t, survivor.StaleSnapshot), true, func() time.Duration { return atLoss })
			}, withMaxTTL(time.Hour))
		})
	}
}

// The survivor has missed the term of the last node with the higher maximum TTL, and
// then sees that all nodes have the lower one.
func TestLaggingSurvivorKeepsTheHigherTTL(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		c.restartWith(time.Minute, 0, 1)
		must(t, c.node(0).TransferLeadership(t.Context(), "n1"))
		waitReady(t, c.node(0))
		c.kill(0)
		must(t, c.node(1).TransferLeadership(t.Context(), "n2"))
		grant(t, c.backend(2), "k", "a")
		c.killAll()
		for i := range 3 {
			c.start(i, withMaxTTL(time.Minute), func(cfg *Config) { cfg.HeartbeatTimeout = time.Minute }) // no election yet
		}
		if b := backupFrom(t, func(ctx context.Context, w io.Writer) error {
			poll, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			c.node(0).refreshMemberTTL(poll)
			c.kill(1)
			c.kill(2)
			return c.node(0).StaleSnapshot(ctx, w)
		}); b.GrantDelay != time.Hour {
			t.Errorf("the delay is %v", b.GrantDelay)
		}
	}, withMaxTTL(time.Hour))
}

func TestBackupDuringAPause(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newCluster(t, 1, withMaxTTL(time.Minute), withRestore(Backup{GrantDelay: time.Hour})).startAll().node(0)
		time.Sleep(time.Second)
		if b, paused := backupFrom(t, n.Snapshot), n.Stats().GrantsPaused; b.GrantDelay != paused || paused < 59*time.Minute {
			t.Errorf("the delay is %v during a pause of %v", b.GrantDelay, paused)
		}
	})
}

func TestNodeWithoutAClusterHasNoBackup(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		wantError(t, newCluster(t, 3).start(0).StaleSnapshot(t.Context(), io.Discard), nil, "never received")
	})
}

func TestPauseCoversAMaxTTLRaisedAfterTheBackup(t *testing.T) {
	for path, restore := range restorePaths {
		t.Run(path, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				backup := backupFrom(t, newCluster(t, 1, withMaxTTL(time.Hour)).startAll().node(0).Snapshot)
				for _, tt := range []struct{ maxTTL, delay, want time.Duration }{
					{0, time.Hour, time.Hour},
					{time.Minute, time.Hour, time.Hour},
					{3 * time.Hour, time.Hour, 3 * time.Hour},
					{3 * time.Hour, 2 * time.Hour, 2 * time.Hour}, // the caller's own
				} {
					backup.GrantDelay = tt.delay
					n, err := restore(t, backup, withMaxTTL(tt.maxTTL))
					must(t, err)
					if paused := n.Stats().GrantsPaused; paused.Round(time.Minute) != tt.want {
						t.Errorf("%+v: paused for %v", tt, paused)
					}
				}
			})
		})
	}
}

func TestRestoreMayStaySet(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		old := newCluster(t, 1, withMaxTTL(time.Second)).startAll()
		backup := backupFrom(t, old.node(0).Snapshot)
		c := newCluster(t, 1, withRestore(backup)).startAll()
		time.Sleep(2 * time.Second)
		lease := grant(t, c.backend(0), "k", "a")
		own := backupFrom(t, c.node(0).Snapshot)
		for _, change := range []func(*Config){withRestore(backup), withMaxTTL(48 * time.Hour), withRestore(own)} {
			c.kill(0)
			waitReady(t, c.start(0, change))
			must(t, extend(c.backend(0), lease))
			if paused := c.node(0).Stats().GrantsPaused; paused != 0 {
				t.Errorf("paused for %v after a restart", paused)
			}
		}
		// The old cluster has gone on, so a later backup of it needs a pause of its own.
		_, err := old.backend(0).Acquire(t.Context(), driver.Request{Key: "k", Owner: "b", TTL: time.Second, Limit: 1})
		must(t, err)
		later := backupFrom(t, old.node(0).Snapshot)
		for _, cluster := range []*testCluster{c, old} {
			cluster.kill(0)
			_, err = cluster.tryStart(0, withRestore(later))
			wantError(t, err, driver.ErrInvalid, "created without this backup")
		}
	})
}

func TestShortenPause(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		_, follower, other := c.roles()
		n, b := c.node(follower), c.backend(follower)
		own := grant(t, b, "own", "a")
		must(t, n.Restore(t.Context(), Backup{GrantDelay: 24 * time.Hour}))
		effect, err := n.ApplyBackup(t.Context(), Backup{GrantDelay: 2 * time.Second})
		if err != nil || effect.GrantsPaused != n.Stats().GrantsPaused || effect.GrantsPaused < 23*time.Hour {
			t.Fatalf("a shorter restore gave %+v, %v", effect, err)
		}
		_, err = n.ShortenPause(t.Context(), -1)
		wantError(t, err, driver.ErrInvalid, "must be between")
		c.kill(other)
		_, err = n.ShortenPause(t.Context(), 0)
		wantError(t, err, driver.ErrNotApplied, "start or remove it")
		waitReady(t, c.start(other))

		before, err := n.ShortenPause(t.Context(), time.Minute)
		if err != nil || before < 23*time.Hour {
			t.Fatalf("shortened from %v: %v", before, err)
		}
		if before, err = n.ShortenPause(t.Context(), time.Hour); err != nil || before > time.Minute {
			t.Fatalf("a longer time gave %v, %v", before, err)
		}
		c.failover() // does not restore the pause
		b = c.backend(0)
		wantError(t, tryAcquire(b, "k", "b"), ErrRestoring, "")
		time.Sleep(time.Minute)
		grant(t, b, "k", "b")
		must(t, extend(b, own))
	})
}

// olderRelease hides the entry version in the responses that a node reads.
type olderRelease struct{ net.Conn }

func (c olderRelease) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	copy(p, bytes.ReplaceAll(p[:n], []byte(`"entry_version"`), []byte(`"unknown_field"`)))
	return n, err
}

func TestShortenPauseWaitsForTheUpgrade(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		_, err := c.node(0).ShortenPause(t.Context(), 0)
		wantError(t, err, driver.ErrNotApplied, "member n2 runs an older release")
		wantError(t, tryAcquire(c.backend(0), "k", "a"), ErrRestoring, "")
	}, withRestore(Backup{GrantDelay: time.Hour}), func(cfg *Config) {
		dial := cfg.Dial
		cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := dial(ctx, addr)
			if err == nil && addr == addrOf(2) {
				conn = olderRelease{conn}
			}
			return conn, err
		}
	})
}
