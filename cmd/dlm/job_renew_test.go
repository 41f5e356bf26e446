package main

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/backend/task"
)

// delay makes every response take this long.
func (h *virtualHost) delay(d time.Duration) {
	h.setFault(func(ctx context.Context) error { return task.Sleep(ctx, d) })
}

// stall holds all responses back from now on, for this long.
func (h *virtualHost) stall(d time.Duration) {
	end := time.Now().Add(d)
	h.setFault(func(ctx context.Context) error { return task.Sleep(ctx, time.Until(end)) })
}

// finishes lets the command exit at a time, and checks that nothing has stopped it.
func (h *virtualHost) finishes(at time.Duration) {
	h.t.Helper()
	h.sleepUntil(at)
	h.running().exit(0)
	if code := <-h.code; code != 0 {
		h.t.Errorf("exit code %d, log %v:\n%s", code, h.log, &h.stderr)
	}
}

func TestJobOutlastsAShortSession(t *testing.T) {
	for _, session := range []time.Duration{500 * ms, 8 * sec, 15 * sec, 25 * sec} {
		for _, flags := range []string{"", "--ttl 10m", "--grace 15", "--ttl 10m --grace 5m", "--min-hold 1m", "--max-hold 1h"} {
			for _, queued := range []bool{false, true} {
				t.Run(fmt.Sprint(session, " ", flags, " queued=", queued), func(t *testing.T) {
					inVirtualTime(t, func(t *testing.T, h *virtualHost) {
						h.session = session
						first := acquire(t, h.other, "k", nil)
						if queued {
							h.run("--wait 1m " + flags)
							h.sleepUntil(5 * sec)
						}
						if err := first.Release(t.Context()); err != nil {
							t.Fatal(err)
						}
						if !queued {
							h.run(flags)
						}
						h.finishes(90 * sec)
					})
				})
			}
		}
	}
}

// A session of 8s leaves 7.919s, which counts as a TTL of 8.07738s.
func TestCommandIsStoppedBeforeAShortSessionEnds(t *testing.T) {
	const deadline, ttl = 7919 * ms, 8077380 * time.Microsecond
	for _, c := range []struct {
		flags, message string
		grace          time.Duration
	}{
		{"", "was not renewed in time", ttl / 5},
		{"--ttl 10m", "was not renewed in time", ttl / 5},
		{"--grace 3", "was not renewed in time", 3 * sec},
		{"--grace 15", "for only 7.9s after a renewal, so --grace is cut to half of that", ttl / 2},
	} {
		inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
			h.session = 8 * sec
			h.run(c.flags)
			h.fail(errStoreDown)
			h.expect(79, c.message, released(started, logEntry{"SIGTERM", deadline - c.grace}, logEntry{"SIGKILL", deadline - ttl/12})...)
		})
	}
}

// The sessions are those of a store without any, of etcd at its oldest, and of ZooKeeper.
var sessions = []time.Duration{0, 27 * sec, 14 * sec}

func TestJobSurvivesAStall(t *testing.T) {
	for _, session := range sessions {
		for from := 20 * sec; from < 31*sec; from += 250 * ms {
			inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
				h.session = session
				h.run("")
				h.sleepUntil(from)
				h.stall(30 * sec / 4)
				h.finishes(time.Minute)
			})
		}
	}
}

func TestJobSurvivesSlowResponses(t *testing.T) {
	for _, session := range append(sessions, 12*sec) {
		inVirtualTime(t, func(t *testing.T, h *virtualHost) {
			h.session = session
			h.delay(3 * sec)
			h.run("")
			h.finishes(5 * time.Minute)
			if session == 0 && h.renewals > 33 {
				t.Errorf("%d renewals, want no more than on a fast store, which gets one every 9 to 10s", h.renewals)
			}
		})
	}
}
