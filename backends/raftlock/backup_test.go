package raftlock

import (
	"bytes"
	"crypto/rand"
	"io"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// The same backup is restored twice, each time after further grants.
func TestTokensRiseAfterRestore(t *testing.T) {
	const maxTTL = 5 * time.Second
	withCluster(t, func(t *testing.T, c *testCluster) {
		acquire := func(owner string) (driver.Lease, error) {
			return c.backend(0).Acquire(t.Context(), driver.Request{Key: "k", Owner: owner, TTL: maxTTL, Limit: 1})
		}
		old, err := acquire("in-backup")
		must(t, err)
		backup := takeBackup(t, c)
		if backup.TokenFloor != old.Token || backup.GrantDelay != maxTTL || backup.Source.Stale {
			t.Fatalf("read %+v, want token %d and a delay of %v", backup, old.Token, maxTTL)
		}
		must(t, c.backend(0).Release(t.Context(), old))
		last, err := acquire("after-backup")
		must(t, err)
		for _, online := range []bool{false, true} {
			c.killAll()
			lost := time.Now()
			c = restoreCluster(t, backup, online)
			wantError(t, extend(c.backend(0), old), driver.ErrLost, "")
			wantFinding(t, c.backend(2), "capacity", driver.SeverityCritical)
			c.failover()
			next, err := acquire("new")
			for ; err != nil; next, err = acquire("new") {
				wantError(t, err, ErrRestoring, "for another")
				time.Sleep(500 * time.Millisecond)
			}
			if next.Token <= last.Token || time.Since(lost) < maxTTL {
				t.Errorf("token %d follows %d after %v", next.Token, last.Token, time.Since(lost))
			}
			last = next
			c.failover() // does not restore again
			grant(t, c.backend(0), "other", "a")
		}
	}, func(cfg *Config) { cfg.MaxTTL = maxTTL })
}

func takeBackup(t *testing.T, c *testCluster) Backup {
	time.Sleep(time.Millisecond) // grants take no fake time, and so outrun the clock
	var file bytes.Buffer
	_, follower, _ := c.roles()
	must(t, c.node(follower).Snapshot(t.Context(), &file))
	for _, bad := range []io.Reader{bytes.NewReader(file.Bytes()[:file.Len()-1]), new(bytes.Buffer), rand.Reader} {
		_, err := ReadBackup(bad)
		wantError(t, err, driver.ErrInvalid, "snapshot")
	}
	backup, err := ReadBackup(&file)
	must(t, err)
	return backup
}

// restoreCluster gives the backup to just one node of a new cluster.
func restoreCluster(t *testing.T, backup Backup, online bool) *testCluster {
	c := newCluster(t, 3, func(cfg *Config) {
		if !online && cfg.Name == "n2" {
			cfg.Restore = &backup
		}
	}).startAll()
	if online {
		must(t, c.node(2).Restore(t.Context(), backup))
	}
	return c
}

func TestTokenFloor(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).startAll()
		for _, bad := range []Backup{{TokenFloor: -1}, {TokenFloor: 1 << 53}, {GrantDelay: -1}} {
			wantError(t, c.node(0).Restore(t.Context(), bad), driver.ErrInvalid, "must be between")
		}
		must(t, c.node(0).Restore(t.Context(), Backup{TokenFloor: 5e15}))
		must(t, c.node(0).Restore(t.Context(), Backup{TokenFloor: 7}))
		if token := grant(t, c.backend(0), "k", "a").Token; token != 5e15+1 {
			t.Errorf("got token %d", token)
		}
	})
}

func TestBackupIsNeverIgnored(t *testing.T) {
	restore := func(floor int64) func(*Config) {
		return func(cfg *Config) { cfg.Restore = &Backup{TokenFloor: floor} }
	}
	withCluster(t, func(t *testing.T, c *testCluster) {
		c.kill(0)
		_, err := c.tryStart(0, restore(6))
		wantError(t, err, driver.ErrInvalid, "created without this token floor")
		waitReady(t, c.start(0, restore(5)))
		joining, err := c.tryStart(3, restore(6))
		if err == nil {
			<-joining.Done()
			err = joining.Err()
		}
		wantError(t, err, driver.ErrInvalid, "created without this token floor")
	}, restore(5))
}
