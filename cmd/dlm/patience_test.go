package main

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/internal/backend/task"
)

var errBusy = fmt.Errorf("%w: the daemon is busy", dlm.ErrNotApplied)

func init() {
	failure.RegisterBusy(func(err error) bool { return errors.Is(err, errBusy) })
}

// trickle makes the store send some data every 2.9s, this many times. It completes no call
// before then, and none afterwards unless it finishes.
func (h *virtualHost) trickle(times int, finishes bool) {
	const interval = 2900 * ms
	if finishes {
		h.stall(time.Duration(times) * interval)
	} else {
		h.stall(time.Hour)
	}
	go func() {
		for i := 0; i < times && task.Sleep(h.t.Context(), interval) == nil; i++ {
			h.mu.Lock()
			h.received++
			h.mu.Unlock()
		}
	}()
}

func TestSlowStoreGrantsAFreeKey(t *testing.T) {
	for _, flags := range []string{"", "--no-wait", "--wait 1m"} {
		inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
			h.trickle(10, true)
			h.run(flags)
			h.sleepUntil(time.Minute)
			h.running().exit(0)
			h.expect(0, "", logEntry{"start", 29 * sec}, logEntry{"release", time.Minute}, logEntry{"dlm exits", time.Minute})
		})
	}
}

func TestPatienceEnds(t *testing.T) {
	for _, c := range []struct {
		flags string
		times int
		want  time.Duration
	}{
		{"", 0, 5 * sec},
		{"", 2, 16 * sec},
		{"", 100, connect.MaxSlowCall},
		{"--connect-timeout 5", 100, 5 * sec},
	} {
		inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
			h.trickle(c.times, false)
			h.run(c.flags)
			h.sleepUntil(c.want - ms)
			h.fail(nil) // the withdrawal succeeds
			h.expect(69, "timed out after "+c.want.String(), logEntry{"dlm exits", c.want})
		})
	}
}

func TestErrorsAreNoProgress(t *testing.T) {
	inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
		h.trickle(100, false)
		h.fail(fmt.Errorf("%w: %w", dlm.ErrNotApplied, errStoreDown))
		h.run("")
		h.expect(69, "timed out after 5s", logEntry{"dlm exits", 5 * sec})
	})
}

func TestSlowStoreGetsTheRelease(t *testing.T) {
	inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
		h.faultyReleases = true
		h.run("")
		h.trickle(3, true)
		h.running().exit(0)
		h.expect(0, "", started, logEntry{"release", 8700 * ms}, logEntry{"dlm exits", 8700 * ms})
	})
}

func TestSilentStoreDoesNotDelayTheExit(t *testing.T) {
	inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
		h.faultyReleases = true
		h.run("")
		h.stall(time.Hour)
		h.running().exit(0)
		h.expect(0, "timed out", started, logEntry{"dlm exits", connect.StoreTimeout + sec})
		h.sleepUntil(time.Hour) // a real dlm has exited; here its goroutines must end
	})
}

func TestBusyStoreIsRetriedDuringTheWait(t *testing.T) {
	for _, flags := range []string{"", "--wait 1h"} {
		inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
			h.fail(errBusy)
			h.run(flags)
			h.sleepUntil(10 * time.Minute)
			h.fail(nil)
			h.finishes(10*time.Minute + 2*sec)
		})
	}
}

func TestBusyStoreIsNamed(t *testing.T) {
	for flags, want := range map[string]time.Duration{"--no-wait": 5 * sec, "--wait 1m": time.Minute} {
		inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
			h.setFault(func(context.Context) error { return errBusy })
			h.run("--quiet " + flags)
			h.expect(69, "the daemon is busy; the command was not started", logEntry{"dlm exits", want})
		})
	}
}
