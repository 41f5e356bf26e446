package main

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"
)

// startPrinting starts a dlm whose command prints its item and key, and runs until SIGUSR1.
func startPrinting(t *testing.T, store string, flags ...string) *process {
	t.Helper()
	const script = `trap "exit 0" USR1; sleep 1000 & echo "got $DLM_ITEM $DLM_KEY" >&2; wait`
	return startDLM(t, store, append(append([]string{"run"}, flags...), "gpus", "sh", "-c", script)...)
}

func TestAny(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	repair := acquire(t, manager(t, store), "gpus/a", nil)
	holder := startPrinting(t, store, "--any", "a, b")
	holder.says("got b gpus/b")

	var waiters []*process
	for range 3 {
		p := startPrinting(t, store, "--any", "a,b")
		p.says("waiting for an item of the pool gpus")
		waiters = append(waiters, p)
	}
	waiters[0].signal(syscall.SIGTERM)
	waiters[0].expect(143)
	holder.signal(syscall.SIGUSR1)
	holder.expect(0)
	waiters[1].says("got b gpus/b")
	if err := repair.Release(t.Context()); err != nil {
		t.Fatal(err)
	}
	waiters[2].says("got a gpus/a")
}

// With all defaults, the command runs through several renewals, and stops when its item is lost.
func TestAnyItemIsLost(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *virtualHost) {
		h.run("--any a,b")
		h.sleepUntil(2 * time.Minute)
		if _, err := h.other.ForceRelease(t.Context(), "k/a", 0); err != nil {
			t.Fatal(err)
		}
		if code := <-h.code; code != 79 || !isMessage(h.stderr.String(), "lost the lock on k/a") {
			t.Errorf("exit code %d: %s", code, &h.stderr)
		}
	})
}

func TestAnyOfFullPool(t *testing.T) {
	for flags, c := range map[string]struct {
		message string
		after   time.Duration
	}{
		"-n":           {"no item of the pool k is free (see dlm ls k)", 0},
		"-n --count 2": {"fewer than 2 items of the pool k are free", 0},
		"-w 2m":        {"is free after waiting 2m0s", 2 * time.Minute},
		"-w 2m -q":     {"", 2 * time.Minute},
	} {
		inVirtualTime(t, func(t *testing.T, h *virtualHost) {
			acquire(t, h.other, "k/a", nil)
			acquire(t, h.other, "k/b", nil)
			h.run("--any a --any b -E 9 " + flags)
			want := []logEntry{{"dlm exits", c.after}}
			if c.after > 0 {
				want = []logEntry{{"release", c.after}, want[0]} // of the pool's queue
			}
			h.expect(9, c.message, want...)
		})
	}
}

func TestAnyNestedInAllItems(t *testing.T) {
	t.Parallel()
	run := []string{"run", "--any", "a,b", "p", "--"}
	nested := append([]string{binary()}, run...)
	args := append(append(append(run[:len(run):len(run)], nested...), nested...), "true")
	if code, _, msg := runDLM(t, newStore(t), args...); code != 75 || !isMessage(msg, "deadlock") {
		t.Errorf("exit code %d: %s", code, msg)
	}
}

func TestAnyNestedWaitWarns(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	other := acquire(t, manager(t, store), "p/b", nil)
	p := startDLM(t, store, "run", "--any=a", "p", "--", binary(), "run", "--any=b", "p", "true")
	p.says("can deadlock; take all items in one dlm run, with --count")
	if err := other.Release(t.Context()); err != nil {
		t.Fatal(err)
	}
	p.expect(0)
}

func TestAnyCountNestedInTooManyItems(t *testing.T) {
	t.Parallel()
	code, _, msg := runDLM(t, newStore(t), "run", "--any=a,b", "--count=2", "p", "--", binary(), "run", "--any=b,c", "--count=2", "p", "true")
	if code != 75 || !isMessage(msg, "deadlock: a needed item") {
		t.Errorf("exit code %d: %s", code, msg)
	}
}

func TestAnyCountEnvironment(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	m := manager(t, store)
	acquire(t, m, "p/b", nil)
	const script = `echo started >&2; echo "$DLM_ITEM $DLM_TOKENS $DLM_KEY $DLM_TOKEN" >&2; exec sleep 1000`
	p := startDLM(t, store, "run", "--any=c,b,a", "--count=2", "p", "sh", "-c", script)
	p.says("started")
	list, err := m.ListLocks(t.Context(), "p/", "", 0)
	if err != nil || len(list) != 3 {
		t.Fatalf("the store has %v, %v", list, err)
	}
	a, c := list[0].Holders[0].Token, list[2].Holders[0].Token
	p.says(fmt.Sprintf("c,a %d,%d p/c %d", c, a, c))
	p.signal(syscall.SIGTERM)
	p.expect(143)
}

// With all defaults, the command runs through several renewals of items that it got at
// different times. It stops when either is lost, and the other is released.
func TestAnyCountItemIsLost(t *testing.T) {
	for _, key := range []string{"k/a", "k/b"} {
		inVirtualTime(t, func(t *testing.T, h *virtualHost) {
			b := acquire(t, h.other, "k/b", nil)
			h.run("--any a,b --count 2")
			h.sleepUntil(49 * time.Second)
			if err := b.Release(t.Context()); err != nil {
				t.Fatal(err)
			}
			h.sleepUntil(3 * time.Minute)
			if _, err := h.other.ForceRelease(t.Context(), key, 0); err != nil {
				t.Fatal(err)
			}
			if code := <-h.code; code != 79 || !strings.Contains(h.stderr.String(), "lost the lock on "+key+" (") {
				t.Errorf("exit code %d: %s", code, &h.stderr)
			}
			if list, err := h.other.ListLocks(t.Context(), "k/", "", 0); err != nil || len(list) > 0 {
				t.Errorf("the store has %v, %v", list, err)
			}
		})
	}
}

func TestSharingFlagsAreRefused(t *testing.T) {
	t.Parallel()
	env := map[string]string{"DLM_BACKEND": newStore(t)}
	cases := map[string]string{
		"--takeover 0":             "must be between 1s and",
		"--takeover 1m --ttl 31s":  "at most half of --takeover",
		"--takeover 30s --grace 6": "half the TTL",
		"--retry-failed":           "needs --takeover",
		"--count 2":                "needs --any",
		"--any a --count 0":        "must be between 1 and 64",
		"--any a,b --count 3":      "lists only 2",
		"--any=":                   "empty item",
		"--any a,,b":               "empty item",
		"--shards 0":               "must be between 1 and 16384",
		"--any a,b,a":              `item "a" twice`,
	}
	for flag, others := range map[string]string{
		"--takeover 1h": "--any=a -s --slots=2 --resize --min-hold=1 -w=1 -n",
		"--any a":       "-s --slots=2 --resize --min-hold=1",
		"--shards 2":    "--takeover=1h --any=a -s --slots=2 --resize --min-hold=1 --max-hold=1 -w=1 -n -E=0 -o",
	} {
		for other := range strings.FieldsSeq(others) {
			cases[flag+" "+other] = "cannot be combined"
		}
	}
	for flags, want := range cases {
		if code, _, msg := call(t.Context(), env, strings.Fields("run "+flags+" k true")...); code != 64 || !isMessage(msg, want) {
			t.Errorf("%s: exit code %d, want 64 and %q: %s", flags, code, want, msg)
		}
	}
}
