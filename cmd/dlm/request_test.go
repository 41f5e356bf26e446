package main

import (
	"context"
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestSignalEndsTheWaitAtOnce(t *testing.T) {
	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT} {
		inVirtualTime(t, func(t *testing.T, h *virtualHost) {
			acquire(t, h.other, "k", nil)
			h.run("")
			h.signal(syscall.SIGUSR1) // does not end it
			h.sleepUntil(sec)
			h.signal(sig)
			h.expect(128+int(sig), "the command was not started", logEntry{"dlm exits", sec})
			if info, err := h.other.GetLock(t.Context(), "k"); err != nil || len(info.Waiters) > 0 {
				t.Errorf("got %+v, %v, want no waiter", info, err)
			}
		})
	}
}

func TestSignalEndsTheWaitWhileTheStoreHangs(t *testing.T) {
	inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
		h.setFault(func(ctx context.Context) error {
			<-ctx.Done()
			return errStoreDown
		})
		h.run("")
		h.signal(syscall.SIGTERM)
		h.expect(143, "the store may still grant the request", logEntry{"dlm exits", 650 * ms})
		h.sleepUntil(time.Hour) // a real dlm has exited; here its goroutines must end
	})
}

func TestSignalEndsTheWaitWhileTheClientHangs(t *testing.T) {
	inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
		h.openHang = time.Minute
		h.run("")
		h.signal(syscall.SIGTERM)
		h.expect(143, "the command was not started", logEntry{"dlm exits", 550 * ms})
		h.sleepUntil(h.openHang)
	})
}

// Flags override the environment, and --connect-timeout does not limit the wait.
func TestWaitLimit(t *testing.T) {
	for _, c := range []struct {
		flags, env string
		took       time.Duration
		message    string
	}{
		{"--wait 90", "", 90 * sec, "after waiting 1m30s"},
		{"--connect-timeout 5 --timeout 6.5", "", 6500 * ms, "after waiting 6.5s"},
		{"", "4s", 4 * sec, "after waiting 4s"},
		{"--wait 4s", "1h", 4 * sec, "after waiting 4s"},
		{"--no-wait", "1h", 0, "held by"},
		{"--no-wait", "bogus", 0, "held by"},
		{"-w 0", "", 0, "held by"},
	} {
		inVirtualTime(t, func(t *testing.T, h *virtualHost) {
			acquire(t, h.other, "k", nil)
			h.env["DLM_WAIT"] = c.env
			h.run("--quiet " + c.flags)
			h.expect(75, c.message, logEntry{"dlm exits", c.took})
			if info, err := h.other.GetLock(t.Context(), "k"); err != nil || len(info.Waiters) > 0 || strings.Count(h.stderr.String(), "\n") != 1 {
				t.Errorf("%s: got %+v, %v, want no waiter and one message:\n%s", c.flags, info, err, &h.stderr)
			}
		})
	}
}

func TestConnectTimeout(t *testing.T) {
	for flags, limit := range map[string]time.Duration{"": 5 * sec, "--connect-timeout 2": 2 * sec} {
		inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
			h.setFault(func(ctx context.Context) error {
				h.fail(nil) // the withdrawal succeeds
				<-ctx.Done()
				return ctx.Err()
			})
			h.run(flags)
			h.expect(69, "timed out after "+limit.String()+" (--connect-timeout)", logEntry{"dlm exits", limit})
		})
	}
}

// A waiter outlasts an outage until --wait ends, or else for a TTL.
func TestWaiterOutlastsAnOutage(t *testing.T) {
	for _, flags := range []string{"--wait 1h --ttl 10", "--ttl 10m"} {
		inVirtualTime(t, func(t *testing.T, h *virtualHost) {
			const end = 11 * time.Minute
			first := acquire(t, h.other, "k", nil)
			h.run(flags)
			h.fail(errStoreDown)
			h.sleepUntil(10 * time.Minute)
			h.fail(nil)
			h.sleepUntil(end)
			if err := first.Release(t.Context()); err != nil {
				t.Fatal(err)
			}
			h.sleepUntil(end)
			h.running().exit(0)
			h.expect(0, "waiting for", logEntry{"start", end}, logEntry{"release", end}, logEntry{"dlm exits", end})
		})
	}
}

func TestWaitThatEndsInAnOutageIsNoConflict(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *virtualHost) {
		acquire(t, h.other, "k", nil)
		h.run("--wait 5m")
		h.fail(errStoreDown)
		h.expect(69, "cannot use", logEntry{"dlm exits", 5 * time.Minute})
	})
}
