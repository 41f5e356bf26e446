package raftlock

import (
	"bytes"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
	"github.com/go-dlm/dlm/driver"
)

func diskFull() error { return syscall.ENOSPC }

func TestFullDiskStopsTheNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).startAll()
		lease := grant(t, c.backend(0), "before", "a")
		c.disks[0].onWrite(diskFull)
		wantError(t, tryAcquire(c.backend(0), "k", "a"), ErrStorage, "no space left")
		<-c.node(0).Done()
		wantError(t, c.node(0).Err(), syscall.ENOSPC, "data directory")
		_, err := c.tryStart(0) // the library panics if it cannot store the term
		wantError(t, err, ErrStorage, "no space left")
		c.disks[0].repair()
		waitReady(t, c.start(0))
		must(t, extend(c.backend(0), lease))
		grant(t, c.backend(0), "k", "b")
	})
}

func TestGrantNeedsAMajorityOfDisks(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		leader, follower, other := c.roles()
		c.disks[leader].onWrite(diskFull)
		grant(t, c.backend(follower), "first", "a")
		c.disks[other].onWrite(diskFull)
		wantError(t, tryAcquire(c.backend(follower), "second", "a"), ErrNoLeader, "")
	})
}

func TestEntryOfANewerVersionStopsTheNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).startAll()
		c.node(0).raft.Apply(wire.Format{Magic: "DLME", Version: state.EntryVersion + 1}.Encode(func(*wire.Codec) {}), 0)
		<-c.node(0).Done()
		wantError(t, c.node(0).Err(), ErrStorage, "upgrade dlm")
		wantError(t, c.start(0).WaitReady(t.Context()), ErrStorage, "upgrade dlm")
	})
}

// In fake time, a slow fsync cannot trip the commit watchdog.
func TestRestartFromDisk(t *testing.T) { inBubble(t, restartFromDisk) }

func restartFromDisk(t *testing.T) {
	cfg := Config{Dir: filepath.Join(t.TempDir(), "new", "dir")}
	n := startOnDisk(t, cfg)
	b := backendOn(t, n)
	inSnapshot := grant(t, b, "in-snapshot", "a")
	must(t, n.raft.Snapshot().Error())
	inLog := grant(t, b, "in-log", "a")
	must(t, n.Close())

	n = startOnDisk(t, cfg)
	b = backendOn(t, n)
	if next := grant(t, b, "next", "a"); next.Token <= inLog.Token {
		t.Errorf("token %d follows %d", next.Token, inLog.Token)
	}
	for _, lease := range []driver.Lease{inSnapshot, inLog} {
		must(t, extend(b, lease))
	}
	must(t, n.Close())

	segments, err := filepath.Glob(filepath.Join(cfg.Dir, "log", "*.wal"))
	must(t, err)
	data, err := os.ReadFile(segments[0])
	must(t, err)
	data[bytes.Index(data, []byte("in-log"))] ^= 1
	must(t, os.WriteFile(segments[0], data, 0o600))
	_, err = Start(cfg)
	wantError(t, err, ErrStorage, "wrong checksum")
}

func startOnDisk(tb testing.TB, cfg Config) *Node {
	tb.Helper()
	n, err := Start(cfg)
	must(tb, err)
	tb.Cleanup(func() { n.Close() })
	return n
}

func TestSnapshotOfANewerVersionIsRefused(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).startAll()
		must(t, c.node(0).raft.Snapshot().Error())
		c.kill(0)
		snapshot := c.disks[0].snapshot.Load()
		snapshot.Reset()
		snapshot.Write(wire.Format{Magic: state.SnapshotMagic, Version: 2}.Encode(func(*wire.Codec) {}))
		_, err := c.tryStart(0)
		wantError(t, err, ErrStorage, "upgrade dlm")
	})
}
