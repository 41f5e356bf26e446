//go:build compat

package compat_test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/raftlock"
	"github.com/go-dlm/dlm/driver"
)

// patientWaiters keeps tickets that nobody polls.
const patientWaiters = "--liveness-window=1h"

// TestDaemonData passes what one version wrote to the other: as a data directory,
// as a snapshot for a new member, and as a backup.
func TestDaemonData(t *testing.T) {
	forEachDaemonRelease(t, func(t *testing.T, old string) {
		for name, v := range map[string]struct{ writer, reader string }{"upgrade": {old, newBinary}, "rollback": {newBinary, old}} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				passData(t, v.writer, v.reader)
			})
		}
	})
}

func passData(t *testing.T, writer, reader string) {
	nodes := newNodes(t, 2)
	first, second := nodes[0], nodes[1]
	first.start(writer, patientWaiters).WaitReady()
	inSnapshot := populate(first, "snapshot/")
	if isRecent(writer) {
		first.FillLog(256)
	} else {
		first.FillLog(18) // the release keeps 2,048 entries of any size
	}
	inLog := populate(first, "log/")
	want, last := locks(first), nextToken(first)
	for _, client := range []string{writer, reader} {
		backup := filepath.Join(t.TempDir(), "backup")
		first.client(client).run(t, 0, "", "cluster", "snapshot", backup)
		expectRestore(t, reader, backup, last)
	}
	first.Kill()
	if reader == newBinary {
		backup := filepath.Join(t.TempDir(), "backup")
		first.client(reader).run(t, 0, "", "cluster", "snapshot", backup, "--data-dir", first.DataDir())
		expectRestore(t, reader, backup, last)
	}

	first.start(reader, patientWaiters).WaitReady()
	expectLocks(first, want)
	// Before 07d95f15, a node continues with the next token. Since then it raises the counter at its start.
	restarted := nextToken(first)
	if restarted <= last || !atLeast(reader, "07d95f15") && restarted != last+1 {
		t.Fatalf("got token %d after %d", restarted, last)
	}

	first.Terminate()
	first.startAmong(nodes, writer, patientWaiters)
	second.startAmong(nodes, reader, patientWaiters, "--log-level=debug").lead()
	if !strings.Contains(second.Log(), "Installed remote snapshot") {
		t.Fatal("the new member did not catch up by a snapshot")
	}
	expectLocks(second, want)
	if token := nextToken(second); token <= restarted {
		t.Fatalf("got token %d after %d", token, restarted)
	}
	inSnapshot.expectHandOver(second)
	inLog.expectHandOver(second)
}

// queue is an exclusive lock with waiters.
type queue struct {
	holder driver.Lease
	next   string
}

// populate creates every kind of holder and waiter under a prefix.
func populate(n *node, prefix string) queue {
	b := n.connect()
	request := func(key, owner string, mode driver.Mode, limit int, want error) driver.Lease {
		lease, err := b.Acquire(n.t.Context(), driver.Request{
			Key: prefix + key, Owner: prefix + owner, TTL: time.Hour, Mode: mode, Limit: limit, Enqueue: true, Manager: "manager",
		})
		if !errors.Is(err, want) {
			n.t.Fatalf("%s for %s: got %v, want %v", key, owner, err, want)
		}
		return lease
	}
	holder := request("exclusive", "a", driver.Exclusive, 1, nil)
	request("exclusive", "b", driver.Exclusive, 1, dlm.ErrHeld)
	request("exclusive", "c", driver.Shared, 1, dlm.ErrHeld)
	request("shared", "d", driver.Shared, 1, nil)
	request("shared", "e", driver.Shared, 1, nil)
	request("shared", "f", driver.Exclusive, 1, dlm.ErrHeld)
	request("permits", "g", driver.Exclusive, 2, nil)
	request("permits", "h", driver.Exclusive, 2, nil)
	request("permits", "i", driver.Exclusive, 2, dlm.ErrHeld)
	must(n.t, b.Downgrade(n.t.Context(), request("downgraded", "j", driver.Exclusive, 1, nil)))
	must(n.t, b.Release(n.t.Context(), request("released", "k", driver.Exclusive, 1, nil)))
	n.client(n.binary).run(n.t, 0, "", "acquire", "--ttl=1h", "--label=nightly-ü", prefix+"labelled")
	n.client(n.binary).run(n.t, 0, "nightly-ü", "get", prefix+"labelled")
	return queue{holder, prefix + "b"}
}

func (q queue) expectHandOver(n *node) {
	b := n.connect()
	must(n.t, b.Release(n.t.Context(), q.holder))
	info, err := b.Inspect(n.t.Context(), q.holder.Key)
	if err != nil || len(info.Holders) != 1 || info.Holders[0].Owner != q.next || info.Holders[0].Token <= q.holder.Token {
		n.t.Fatalf("after a release: %+v, %v; want a grant to %s", info, err, q.next)
	}
}

// locks lists all keys, without the times that pass.
func locks(n *node) []driver.KeyInfo {
	keys, err := n.connect().List(n.t.Context(), "", "", 0)
	must(n.t, err)
	for _, key := range keys {
		for i := range key.Holders {
			h := &key.Holders[i]
			h.Held, h.Remaining = 0, h.Remaining.Round(time.Hour)
		}
		for i := range key.Waiters {
			key.Waiters[i].Waiting = 0
		}
	}
	return keys
}

func expectLocks(n *node, want []driver.KeyInfo) {
	n.t.Helper()
	if got := locks(n); len(got) == 0 || !reflect.DeepEqual(got, want) {
		n.t.Fatalf("%s has the locks\n%+v\nwant\n%+v", n.name, got, want)
	}
}

// nextToken acquires and releases a lock.
func nextToken(n *node) int64 {
	b := n.connect()
	lease, err := b.Acquire(n.t.Context(), driver.Request{Key: "token", Owner: rand.Text(), TTL: time.Hour, Limit: 1})
	must(n.t, err)
	must(n.t, b.Release(n.t.Context(), lease))
	return lease.Token
}

// expectRestore starts a cluster from a backup, which must have the token counter
// and the old max-ttl.
func expectRestore(t *testing.T, binary, backup string, last int64) {
	n := newNodes(t, 1)[0].start(binary, "--restore", backup, "--max-ttl=1m")
	n.WaitReady()
	defer n.Kill()
	if paused, err := time.ParseDuration(n.Status().GrantsPaused); err != nil || paused.Round(time.Hour) != 24*time.Hour {
		t.Fatalf("grants are paused for %v (%v), want 24h", paused, err)
	}
	if binary != newBinary {
		want := "restored" // later releases print the clock if that is ahead of the backup's counter
		if filepath.Base(binary) == firstDaemonRelease {
			want = fmt.Sprint("above ", last, ",")
		}
		n.client(binary).run(t, 0, want, "cluster", "restore", backup)
		return
	}
	data, err := os.ReadFile(backup)
	must(t, err)
	if b, err := raftlock.ReadBackup(bytes.NewReader(data)); err != nil || b.TokenFloor != last {
		t.Fatalf("got the backup %+v, %v; want the token floor %d", b, err, last)
	}
}
