//go:build compat

package compat_test

import (
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/internal/verify/verifytest"
	"github.com/go-dlm/dlm/tests/servers"
)

// TestDaemonUpgrade replaces the nodes of a cluster one by one, from the release to
// the current version and back. Clients of both versions run the checker's workload.
func TestDaemonUpgrade(t *testing.T) {
	forEachDaemonRelease(t, func(t *testing.T, old string) {
		u := &upgrade{t: t, nodes: newNodes(t, 3)}
		startCluster(u.nodes, old, old, old)
		url, versions := urlOf(u.nodes...), []string{old, newBinary}
		u.run = verifytest.Start(t, verify.Config{
			Store: "raft", Clients: len(versions), Rate: 40,
			URL:     func(int) string { return url },
			Command: func(i int) *exec.Cmd { return exec.Command(versions[i]) },
		})
		// One lock is held throughout each direction, with a waiter of the other version.
		holder := command{old, url}.start(t)
		token := holder.token(t)
		for _, version := range []string{newBinary, old} {
			next := command{version, url}
			waiter := next.start(t)
			servers.Until(t, "the waiter is queued", func() bool { return len(next.get(t).Waiters) == 1 })
			u.replaceAll(version)
			next.expectHeld(t)
			waiter.expectWaiting(t)
			holder.finish(t)
			last := token
			if holder, token = waiter, waiter.token(t); token <= last {
				t.Fatalf("%s got token %d after %d", version, token, last)
			}
		}
		holder.finish(t)
		verifytest.Finish(t, u.run)
	})
}

type upgrade struct {
	t     *testing.T
	nodes []*node
	run   *verify.Run
}

// replaceAll restarts each node with a binary. Each version leads each mix.
func (u *upgrade) replaceAll(binary string) {
	for i, n := range u.nodes {
		u.step("restart of "+n.name+" as "+filepath.Base(binary), func() {
			n.Terminate()
			n.startAmong(u.nodes, binary).WaitReady()
		})
		if i == len(u.nodes)-1 {
			return
		}
		for _, leader := range []*node{n, u.nodes[i+1]} {
			u.step("transfer to "+leader.name, leader.lead)
		}
		u.killMiddle()
	}
}

// killMiddle kills the second node as the leader. The first and the last have
// different versions, and must hold an election together.
func (u *upgrade) killMiddle() {
	n := u.nodes[1]
	u.step("SIGKILL of the leader", func() {
		n.lead()
		n.Kill()
		u.nodes[0].WaitReady()
	})
	n.Restart()
}

// step makes a change, and waits until all clients and keys work again.
func (u *upgrade) step(name string, change func()) {
	u.t.Log(name)
	end := u.run.Fault(name)
	change()
	end()
	must(u.t, u.run.AwaitRecovery(u.t.Context()))
}

// Shortening a pause is an entry of version 2, which the daemon's first release cannot read.
func TestNewEntryWaitsForAllMembers(t *testing.T) {
	first := slices.DeleteFunc(slices.Clone(oldBinaries), func(path string) bool { return filepath.Base(path) != firstDaemonRelease })
	forEachRelease(t, first, func(t *testing.T, old string) {
		nodes := newNodes(t, 2)
		startCluster(nodes, old, newBinary)
		admin, backup := nodes[1].client(newBinary), filepath.Join(t.TempDir(), "backup")
		admin.run(t, 0, "", "cluster", "snapshot", backup)
		admin.run(t, 0, "", "cluster", "restore", backup, "--grant-delay=1h")
		for _, leader := range nodes {
			leader.lead()
			admin.run(t, exitUnavailable, "upgrade", "cluster", "shorten-pause", "0")
			nodes[0].client(newBinary).run(t, exitUnavailable, "upgrade", "cluster", "shorten-pause", "0")
			nodes[0].client(old).run(t, 0, "grants are paused", "cluster", "status")
		}
		nodes[0].Terminate()
		nodes[0].startAmong(nodes, newBinary).WaitReady()
		admin.run(t, 0, "shortened", "cluster", "shorten-pause", "0")
		nodes[0].client(old).run(t, 0, "", "run", key, "--", "true")

		// There is no way back: the release stops at the entry, and does not skip it.
		nodes[0].Terminate()
		nodes[0].startAmong(nodes, old)
		if code, output := nodes[0].WaitExit(); code == 0 || !strings.Contains(output, "upgrade") {
			t.Fatalf("the release exited with %d, want a failure that says to upgrade:\n%s", code, output)
		}
		nodes[0].startAmong(nodes, newBinary).WaitReady()
	})
}
