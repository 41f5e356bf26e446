//go:build linux

package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// everybody is the largest tree, of which nobody listens to SIGTERM.
var (
	everybody = []string{"command", "child", "orphan", "daemon"}
	family    = []string{"ignore", "child", "orphan", "daemon", "ready", "stay"}
)

func forceRelease(t testing.TB, store, key string) {
	t.Helper()
	code, _, msg := call(t.Context(), map[string]string{"DLM_BACKEND": store}, "release", "--force", key)
	if code != 0 {
		t.Fatalf("dlm release: exit code %d: %s", code, msg)
	}
}

// A lock that is taken away takes the whole tree with it.
func TestLostByForce(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	h := holdTree(t, store, "k", []string{"--ttl", "9s"}, everybody, family...)
	forceRelease(t, store, "k")
	h.says("lost the lock on k")
	h.tree.Gone()
	h.expect(79)
	if msg := h.stderr.String(); !isMessage(msg, "it was removed") {
		t.Errorf("messages %q", msg)
	}
}

// The next holder does not start beside a command that lost its lock to a store
// that could not be reached: everybody is dead before.
func TestLostForWantOfRenewal(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "locks.db")
	store := "sqlite://" + path
	h := holdTree(t, store, "k", []string{"--ttl", "9s"}, everybody, family...)
	next := queue(t, store, "k")
	release := lockStore(t, path)
	h.says("was not renewed in time")
	h.tree.Gone()
	// dlm is done with its work before the deadline, so that the lock is
	// still there and can be given back.
	release()
	next.tree.Await("command")
	if left := h.tree.Living(); len(left) > 0 {
		t.Errorf("the next holder runs beside %v", left)
	}
	h.expect(79)
	next.let()
}

// A store that is gone for good ends the command as well.
func TestLostStore(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "locks.db")
	h := holdTree(t, "sqlite://"+path, "k", []string{"--ttl", "9s"}, everybody, family...)
	for _, suffix := range []string{"", "-wal", "-shm"} {
		if err := os.Remove(path + suffix); err != nil && !os.IsNotExist(err) {
			t.Fatal(err)
		}
	}
	h.tree.Gone()
	h.expect(79)
}

// If dlm is killed, so are all that it has started, also those with a session
// of their own. That does not wait for the schedule.
func TestKilled(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	h := holdTree(t, store, "k", []string{"--ttl", "1h"}, everybody, family...)
	h.signal(syscall.SIGKILL)
	h.tree.Gone()
	h.expect(-int(syscall.SIGKILL))
}

func TestSupervisorKilled(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	h := holdTree(t, store, "k", nil, everybody, family...)
	if err := syscall.Kill(h.tree.Parent, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	h.tree.Gone()
	h.expect(70)
	if msg := h.stderr.String(); !isMessage(msg, "supervisor") {
		t.Errorf("messages %q", msg)
	}
	if info := get(t, store, "k"); len(info.Holders) > 0 {
		t.Errorf("the lock is still held: %+v", info)
	}
}

// A dlm that is stopped for longer than the TTL cannot renew the lock, nor stop
// its command. That is stopped all the same, before the next holder starts.
func TestStopped(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	h := holdTree(t, store, "k", []string{"--ttl", "9s"}, everybody, family...)
	next := queue(t, store, "k")
	// A process that is stopped in the middle of a write would block the file.
	release := lockStore(t, strings.TrimPrefix(store, "sqlite://"))
	h.signal(syscall.SIGSTOP)
	awaitState(t, h.Process.Pid, 'T')
	release()
	next.tree.Await("command")
	if left := h.tree.Living(); len(left) > 0 {
		t.Errorf("the next holder runs beside %v", left)
	}
	h.tree.Gone()
	h.signal(syscall.SIGCONT)
	h.expect(79)
	// The late riser has not taken the next holder's lock away.
	if info := get(t, store, "k"); len(info.Holders) != 1 {
		t.Errorf("got %+v, want the next holder", info)
	}
	next.let()
}

// A supervisor that is stopped is replaced.
func TestSupervisorStopped(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "locks.db")
	store := "sqlite://" + path
	h := holdTree(t, store, "k", []string{"--ttl", "9s"}, everybody, "ignore", "child", "orphan", "daemon", "ready", "usr1", "ready", "stay")
	// dlm forwards a signal only after the supervisor has reported the start.
	h.signal(syscall.SIGUSR1)
	h.tree.Await("command")
	next := queue(t, store, "k")
	if err := syscall.Kill(h.tree.Parent, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	release := lockStore(t, path)
	h.says("supervisor")
	h.tree.Gone()
	release()
	next.tree.Await("command")
	if left := h.tree.Living(); len(left) > 0 {
		t.Errorf("the next holder runs beside %v", left)
	}
	h.expect(79)
	next.let()
}
