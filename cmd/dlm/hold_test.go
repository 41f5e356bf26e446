//go:build linux

package main

import (
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestMinHoldBelowTTL(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	startDLM(t, store, "run", "--min-hold", "1h", "k", "/missing").expect(127) // does not count as a run
	startDLM(t, store, "run", "--min-hold", "1h", "--ttl", "1d", "k", "false").expect(1)
	holders := get(t, store, "k").Holders
	if len(holders) != 1 || (time.Duration(holders[0].Remaining)*time.Millisecond).Round(10*time.Minute) != time.Hour {
		t.Errorf("got %+v, want one holder with an hour left", holders)
	}
}

func TestMinHoldSurvivesKill(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	h := hold(t, store, "k", "--min-hold", "1h")
	h.signal(syscall.SIGKILL)
	h.tree.Gone()
	if holders := get(t, store, "k").Holders; len(holders) != 1 || holders[0].Remaining < (50*time.Minute).Milliseconds() {
		t.Errorf("got %+v, want one holder with an hour left", holders)
	}
}

func TestMinHoldSkipsLateClaim(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	path := strings.TrimPrefix(store, "sqlite://")
	ok(t, store, "ls")
	release := lockStore(t, path)
	p := startDLM(t, store, "run", "--min-hold", "1", "k", "echo")
	awaitOpen(t, p.Process.Pid, path)
	time.Sleep(time.Second) // the outage lasts as long as another host's hold
	release()
	p.expect(69)
	if p.stdout.Len() > 0 || !isMessage(p.stderr.String(), "two thirds of --min-hold") {
		t.Errorf("got %q, %q", &p.stdout, &p.stderr)
	}
}

// SIGKILL would be due after half an hour, so it is SIGTERM that ends the command.
func TestMaxHold(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	p := startDLM(t, store, "run", "--max-hold", "0.5", "--ttl", "1h", "--grace", "30m", "k", "sleep", "1000")
	p.says("--max-hold")
	p.expect(124)
	startDLM(t, store, "run", "-n", "--max-hold", "1h", "k", "true").expect(0)
}
