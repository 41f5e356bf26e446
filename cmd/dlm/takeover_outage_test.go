package main

import (
	"context"
	"errors"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/sharing"
)

// With this scheme, a virtual host's fault also applies to opening the store.
func init() {
	dlmurl.Register(func(url string, _ dlmurl.Env) (*dlmurl.Store, error) {
		host, _ := virtualHosts.Load(strings.TrimPrefix(url, "eager"))
		h := host.(*virtualHost)
		return &dlmurl.Store{Name: "virtual", Open: func(ctx context.Context) (driver.Backend, error) {
			if err := h.applyFault(ctx); err != nil {
				return nil, err
			}
			return h.open(ctx)
		}}, nil
	}, "eagervirtual")
}

func TestTakeoverStartsInAnOutage(t *testing.T) {
	const warning, cutoff = "retrying until --takeover ends", 594*sec - ms
	faults := map[string]func(context.Context) error{
		"fails": func(context.Context) error { return errStoreDown },
		"hangs": func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		},
	}
	recoverWith := func(t *testing.T, h *virtualHost, ttl time.Duration) {
		if _, err := h.other.Acquire(t.Context(), "k", ttl, &dlm.AcquireOptions{Label: "other+run:600s"}); err != nil {
			t.Fatal(err)
		}
		h.fail(nil)
	}
	wantCode := func(t *testing.T, h *virtualHost, want int) {
		if code := <-h.code; code != want || strings.Count(h.stderr.String(), warning) != 1 {
			t.Errorf("exit code %d, want %d and one warning:\n%s", code, want, &h.stderr)
		}
	}
	endings := map[string]func(*testing.T, *virtualHost){
		"the job runs": func(t *testing.T, h *virtualHost) {
			h.fail(nil)
			h.sleepUntil(6 * time.Minute)
			h.running().exit(0)
			wantCode(t, h, 0)
		},
		"another host has finished": func(t *testing.T, h *virtualHost) {
			recoverWith(t, h, 10*time.Minute)
			wantCode(t, h, 75)
		},
		"the window counts from the start": func(t *testing.T, h *virtualHost) {
			recoverWith(t, h, time.Minute)
			h.expect(75, warning, logEntry{"dlm exits", cutoff})
		},
		"the store stays down": func(t *testing.T, h *virtualHost) {
			h.sleepUntil(cutoff - 1)
			h.expectLog()
			wantCode(t, h, 69)
		},
		"a signal": func(t *testing.T, h *virtualHost) {
			h.signal(syscall.SIGTERM)
			wantCode(t, h, 143)
		},
	}
	for step, scheme := range map[string]string{"a request": "", "opening": "eager"} {
		for how, fault := range faults {
			for name, ending := range endings {
				t.Run(step+" "+how+"/"+name, func(t *testing.T) {
					inVirtualTime(t, func(t *testing.T, h *virtualHost) {
						h.env["DLM_BACKEND"] = scheme + h.env["DLM_BACKEND"]
						h.setFault(fault)
						h.run("-q --takeover 10m")
						h.sleepUntil(3 * time.Minute)
						ending(t, h)
						time.Sleep(time.Minute) // for withdrawals that the exit would end
					})
				})
			}
		}
	}
}

func TestTakeoverThatIsNeverGranted(t *testing.T) {
	refusal := &driver.RefusedError{Err: errors.New("wrong password")}
	for _, c := range []struct {
		scheme  string
		err     error
		code    int
		message string
		after   time.Duration
	}{
		{"", refusal, 64, "wrong password", 0},
		{"eager", refusal, 69, "wrong password", 0},
		{"", &driver.HeldError{Reason: "grants are paused"}, 69, "grants are paused", 99*sec - ms},
	} {
		inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
			h.env["DLM_BACKEND"] = c.scheme + h.env["DLM_BACKEND"]
			h.fail(c.err)
			h.run("-q -E 0 --takeover 100s")
			h.expect(c.code, c.message, logEntry{"dlm exits", c.after})
		})
	}
}

// A standby recognizes --min-hold, also in the shorter lease that can replace the job's.
func TestTakeoverRecognizesMinHold(t *testing.T) {
	for _, flags := range []string{"--min-hold 5m", "--min-hold 5s --label a", "--min-hold 5m --wait 1m"} {
		inVirtualTime(t, func(t *testing.T, h *virtualHost) {
			h.run(flags)
			h.running().exit(0)
			<-h.code
			info, err := h.other.GetLock(t.Context(), "k")
			if err != nil || len(info.Holders) != 1 || sharing.TickState(info.Holders[0]) != sharing.Claimed {
				t.Errorf("%s leaves %+v, %v", flags, info, err)
			}
		})
	}
}

// The flags that silence a skipped job in a crontab do not hide one that no host could run.
func TestTakeoverWarnsOfABlockedJob(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *virtualHost) {
		acquire(t, h.other, "k", nil)
		h.run("-q -E 0 --takeover 100s")
		h.expect(0, "warning: --takeover ended before the job could run", logEntry{"dlm exits", 99*sec - ms})
	})
}
