package raftlock

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/engine"
	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
	"github.com/go-dlm/dlm/driver"
)

// startInDir starts a node of the cluster on a real directory.
func (c *testCluster) startInDir(i int, dir string) *Node {
	c.tb.Helper()
	store, err := storage.Open(dir, hclog.NewNullLogger())
	must(c.tb, err)
	n, err := c.tryStartOn(i, store)
	must(c.tb, err)
	return n
}

func inFile(pattern string, change func([]byte) []byte) func(testing.TB, string) {
	return func(tb testing.TB, dir string) {
		paths, err := filepath.Glob(filepath.Join(dir, pattern))
		must(tb, err)
		f, err := os.OpenFile(paths[0], os.O_RDWR, 0)
		must(tb, err)
		defer f.Close()
		head := make([]byte, 64<<10)
		size, _ := f.Read(head)
		changed := change(head[:size])
		if len(changed) < size {
			must(tb, f.Truncate(0))
		}
		_, err = f.WriteAt(changed, 0)
		must(tb, err)
	}
}

func replaceText(old, with string) func([]byte) []byte {
	return func(data []byte) []byte { return bytes.Replace(data, []byte(old), []byte(with), 1) }
}

func removeFiles(pattern string) func(testing.TB, string) {
	return func(tb testing.TB, dir string) {
		paths, err := filepath.Glob(filepath.Join(dir, pattern))
		must(tb, err)
		must(tb, os.RemoveAll(paths[0]))
	}
}

var snapshotDamage = map[string]func(testing.TB, string){
	"BadByte":     inFile("snapshots/*/state.bin", replaceText("held", "HELD")),
	"Truncated":   inFile("snapshots/*/state.bin", func(data []byte) []byte { return data[:10] }),
	"NoState":     removeFiles("snapshots/*/state.bin"),
	"NoDirectory": removeFiles("snapshots"),
	"MetaSyntax":  inFile("snapshots/*/meta.json", replaceText("{", "z")),
	"MetaTerm":    inFile("snapshots/*/meta.json", replaceText(`"Term":`, `"Term":9`)),
	"MetaAddress": inFile("snapshots/*/meta.json", replaceText("127.0.0.1", "127.0.0.9")),
}

// compact replaces the whole log by a snapshot.
func compact(tb testing.TB, n *Node) {
	conf := n.raft.ReloadableConfig()
	conf.TrailingLogs = 0
	must(tb, n.raft.ReloadConfig(conf))
	must(tb, n.raft.Snapshot().Error())
	time.Sleep(time.Millisecond) // a snapshot's name has the time
}

func TestLeaderRepairsWhatAFollowerNeeds(t *testing.T) {
	check := func(name string, damage func(testing.TB, string), compacted bool) {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				dir, c := t.TempDir(), newCluster(t, 2)
				c.policy = engine.DefaultCompaction
				c.start(1)
				waitReady(t, c.startInDir(0, dir))
				must(t, c.node(0).TransferLeadership(t.Context(), "n0"))
				lease := grant(t, c.backend(0), "held", "a")
				if compacted {
					compact(t, c.node(0))
				} else {
					for range engine.CachedEntries { // the lease's entry leaves the cache
						must(t, c.node(0).catchUp(t.Context()))
					}
				}
				damage(t, dir)
				waitReady(t, c.start(2))
				if locks := c.node(2).Stats().Locks; locks != 1 || c.node(0).Err() != nil {
					t.Fatalf("the new node has %d locks; the leader's error is %v", locks, c.node(0).Err())
				}
				c.kill(0)
				waitReady(t, c.startInDir(0, dir)) // the damage is gone
				must(t, extend(c.backend(0), lease))
			})
		})
	}
	for name, damage := range snapshotDamage {
		check(name, damage, true)
	}
	check("LogEntry", inFile("log/*.wal", replaceText("held", "HELD")), false)
}

// The snapshot is damaged on a follower. Its only peer then needs that snapshot, so
// the new leader cannot commit anything first.
func TestNewLeaderRepairsItsSnapshot(t *testing.T) {
	for name, restart := range map[string]bool{"Running": false, "Restarted": true} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				dir, c := t.TempDir(), newCluster(t, 3)
				c.start(1)
				c.start(2)
				c.startInDir(0, dir)
				c.waitAllReady()
				must(t, c.node(0).TransferLeadership(t.Context(), "n1"))
				c.kill(2)
				lease := grant(t, c.backend(0), "held", "a")
				must(t, c.node(0).catchUp(t.Context()))
				c.kill(1)
				compact(t, c.node(0))
				if restart {
					c.kill(0)
					c.startInDir(0, dir)
				}
				snapshotDamage["BadByte"](t, dir)
				waitReady(t, c.start(2))
				must(t, extend(c.backend(2), lease))
				c.kill(0)
				c.startInDir(0, dir) // the damage is gone
			})
		})
	}
}

func TestLogIsBoundedInBytes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.policy = engine.Compaction{Threshold: 256 << 10, TrailingEntries: engine.DefaultCompaction.TrailingEntries}
		b, disk := c.startAll().backend(0), c.disks[0]
		batch := make([]driver.Renewal, 16)
		for i := range batch {
			batch[i].Lease = driver.Lease{Key: fmt.Sprint(i), Owner: strings.Repeat("o", 1000), Token: 1, TTL: time.Second}
		}
		for range 64 {
			b.Extend(t.Context(), batch)
			time.Sleep(time.Millisecond)
			first, _ := disk.FirstIndex()
			size := 0
			for e, i := new(raft.Log), first; disk.GetLog(i, e) == nil; i++ {
				size += len(e.Data)
			}
			if limit := c.policy.Threshold + c.policy.TrailingBytes(); size > limit {
				t.Fatalf("the log has %d bytes, and the limit is %d", size, limit)
			}
		}
	})
}
