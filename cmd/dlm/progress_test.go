//go:build linux

package main

import (
	"strings"
	"syscall"
	"testing"
)

func TestProgressAndLabel(t *testing.T) {
	t.Parallel()
	const clearLine = "\r\x1b[K"
	store := newStore(t)
	h := hold(t, store, "k", "--label", "my job")
	if out := ok(t, store, "list"); !strings.Contains(out, " my_job@") {
		t.Errorf("dlm list: %s", out)
	}
	first := queue(t, store, "k")
	if msg := first.stderr.String(); !isMessage(msg, "s, position 1, held by my_job@") || strings.ContainsAny(msg, "\r\x1b") {
		t.Errorf("got %q", msg)
	}
	term := onTerminal(t, store, "env", "TERM=xterm", binary(), "run", "k", "echo", "started")
	term.await("position 2, held by my_job@")
	first.signal(syscall.SIGTERM)
	term.await(clearLine + "dlm: waiting")
	term.await("position 1")
	h.let()
	term.await(clearLine + "started")
	term.expect(0)
}

func TestRunDetectsWaitingForItself(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	for line, want := range map[string]int{
		"run k -- DLM run -q -E 0 k true":                                    75,
		"run -s k -- DLM run -s k -- DLM acquire k":                          75,
		"run --slots 2 k -- DLM run --slots 2 k -- DLM run --slots 2 k true": 75,
		"run k -- DLM --backend " + newStore(t) + " run k true":              0,
	} {
		code, _, msg := runDLM(t, store, strings.Fields(strings.ReplaceAll(line, "DLM", binary()))...)
		if code != want || isMessage(msg, "deadlock: k is held by an enclosing dlm run") != (want != 0) {
			t.Errorf("%s: exit code %d: %s", line, code, msg)
		}
	}
	// A slot that another process holds is worth waiting for.
	other := hold(t, store, "k", "--slots", "2")
	p := startDLM(t, store, "run", "--slots", "2", "k", "--", binary(), "run", "--slots", "2", "k", "true")
	p.says("waiting for")
	other.let()
	p.expect(0)
}
