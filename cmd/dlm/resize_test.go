package main

import (
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
)

// The wait outlasts --connect-timeout and the limit on retries.
func TestResizeWaitsUntilKeyIsIdle(t *testing.T) {
	for flags, old := range map[string]dlm.AcquireOptions{
		"--slots 4 --resize":                     {},
		"--slots 4 --resize -w 1h":               {Shared: true},
		"--slots 1 --resize":                     {Limit: 4},
		"--slots 4 --resize -w 1h --min-hold 1s": {},
	} {
		inVirtualTime(t, func(t *testing.T, h *virtualHost) {
			holder := acquire(t, h.other, "k", &old)
			h.run(flags)
			h.sleepUntil(5 * time.Minute)
			h.expectLog()
			if err := holder.Release(t.Context()); err != nil {
				t.Fatal(err)
			}
			h.sleepUntil(5*time.Minute + 3*time.Second)
			h.running().exit(0)
			if code := <-h.code; code != 0 || !isMessage(h.stderr.String(), "cannot change until it is idle") {
				t.Errorf("%s: exit code %d: %s", flags, code, &h.stderr)
			}
		})
	}
}

func TestResizeGivesUpAfterWait(t *testing.T) {
	for flags, want := range map[string]struct {
		code    int
		message string
	}{
		"":        {75, "after waiting 20s: the key is in use with --slots 1"},
		"-q -E 0": {0, ""},
	} {
		inVirtualTime(t, func(t *testing.T, h *virtualHost) {
			acquire(t, h.other, "k", nil)
			h.run("--slots 4 --resize -w 20 " + flags)
			h.expect(want.code, want.message, logEntry{"dlm exits", 20 * time.Second})
		})
	}
}

func TestResizeReportsOutage(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *virtualHost) {
		acquire(t, h.other, "k", nil)
		h.run("--slots 4 --resize -w 5m -q -E 0")
		h.fail(errStoreDown)
		if code := <-h.code; code != 69 {
			t.Errorf("exit code %d: %s", code, &h.stderr)
		}
	})
}

func TestResizeWithinHolderIsDeadlock(t *testing.T) {
	t.Parallel()
	code, _, msg := runDLM(t, newStore(t), "run", "k", "--", binary(), "run", "--slots", "4", "--resize", "k", "true")
	if code != 75 || !strings.Contains(msg, "deadlock") {
		t.Errorf("exit code %d: %s", code, msg)
	}
}
