package main

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/sharing"
)

// Each way in which the command can end either finishes the job or leaves it to a standby.
// The command first runs through several renewals.
func TestTakeoverOutcomes(t *testing.T) {
	exit := func(code int) func(*virtualHost) { return func(h *virtualHost) { h.running().exit(code) } }
	die := func(sig syscall.Signal) func(*virtualHost) {
		return func(h *virtualHost) {
			c := h.running()
			c.input <- func() { c.end(syscall.WaitStatus(sig), true) }
		}
	}
	afterTerm := func(code int) func(*virtualHost) {
		return func(h *virtualHost) {
			h.signal(syscall.SIGTERM)
			h.sleepUntil(h.elapsed() + sec)
			h.running().exit(code)
		}
	}
	for _, c := range []struct {
		name, flags string
		end         func(*virtualHost)
		code        int
		finished    bool
	}{
		{"success", "", exit(0), 0, true},
		{"success with retry", "--retry-failed", exit(0), 0, true},
		{"failure", "", exit(3), 3, true},
		{"failure with retry", "--retry-failed", exit(3), 3, false},
		{"crash", "", die(syscall.SIGSEGV), 139, true},
		{"killed", "", die(syscall.SIGKILL), 137, false},
		{"a script's child is killed", "", exit(137), 137, false},
		{"a script's child is terminated", "", exit(143), 143, false},
		{"a script's child crashes", "", exit(139), 139, true},
		{"shutdown", "", afterTerm(1), 1, false},
		{"success despite a shutdown", "", afterTerm(0), 0, true},
		{"max-hold", "--max-hold 3m", func(*virtualHost) {}, 124, true},
		{"max-hold with retry", "--max-hold 3m --retry-failed", func(*virtualHost) {}, 124, false},
		{"supervisor killed", "", func(h *virtualHost) { h.running().killSupervisor() }, 70, false},
		{"not renewed, and exits with 0 when stopped", "", func(h *virtualHost) {
			h.fail(errStoreDown)
			h.sleepUntil(h.renewedAt() + 21*sec)
			h.fail(nil)
			h.running().exit(0)
		}, 79, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, h *virtualHost) {
				h.env["DLM_WAIT"] = "1s" // which does not apply
				h.run("--takeover 1h " + c.flags)
				h.sleepUntil(2 * time.Minute)
				c.end(h)
				if code := <-h.code; code != c.code {
					t.Errorf("exit code %d, want %d:\n%s", code, c.code, &h.stderr)
				}
				list, err := h.other.ListLocks(t.Context(), "", "", 0)
				finished := len(list) == 1 && list[0].Key == "k" &&
					sharing.TickState(list[0].Holders[0]) == sharing.Finished && list[0].Holders[0].Remaining == time.Hour
				if err != nil || finished != c.finished || !finished && len(list) > 0 {
					t.Errorf("the store has %+v, %v; want finished: %v", list, err, c.finished)
				}
			})
		})
	}
}

// The command skips the job only for a finished run or a minimum hold, in any language.
func TestTakeoverStandby(t *testing.T) {
	for _, c := range []struct {
		name, label string
		ttl         time.Duration
		message     string
		after       time.Duration
	}{
		{"minimum hold", "other+once", time.Minute, " (minimum hold)", 0},
		{"plain lock", "other", time.Minute, "--takeover ended before the job could run", 99*sec - ms},
		{"finished", "other+run:600s", 10 * time.Minute, "that run has finished", 0},
		{"running", "other+run:600s", time.Minute, "--takeover ended before it saw that run end", 99*sec - ms},
	} {
		t.Run(c.name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, h *virtualHost) {
				if _, err := h.other.Acquire(t.Context(), "k", c.ttl, &dlm.AcquireOptions{Label: c.label}); err != nil {
					t.Fatal(err)
				}
				h.run("--takeover 100s")
				h.expect(75, c.message, logEntry{"dlm exits", c.after})
			})
		})
	}
}

// The runner is killed. One standby finishes the job, and the history shows both runs.
func TestTakeoverOfKilledRunner(t *testing.T) {
	t.Parallel()
	h := newHome(t)
	runner := h.hold("--takeover", "1h")
	var standbys []*process
	for range 3 {
		p := h.start("run", "--takeover", "1h", "--label", "standby", "-E", "9", "k", "-c", "echo $DLM_KEY $DLM_TOKEN")
		p.says("waiting for")
		standbys = append(standbys, p)
	}
	standbys[2].signal(syscall.SIGTERM)
	standbys[2].expect(143)
	runner.signal(syscall.SIGKILL)
	runner.wait()
	h.ok("release", "--force", "k") // instead of waiting for the TTL

	winner, other := standbys[0], standbys[1]
	if winner.wait() != 0 {
		winner, other = other, winner
	}
	winner.expect(0)
	other.expect(9)
	for _, flag := range []string{"--takeover", "--min-hold"} {
		h.start("run", flag, "1h", "k", "true").expect(75)
	}
	holds := h.holds("k")
	if len(holds) != 2 || !holds[0].TookOver || holds[1].TookOver || !holds[0].Planned || !strings.HasPrefix(holds[0].Owner, "standby@") {
		t.Fatalf("the history is %+v", holds)
	}
	if got, want := winner.stdout.String()+other.stdout.String(), fmt.Sprintf("k %s\n", holds[0].Token); got != want {
		t.Errorf("the standbys printed %q, want %q", got, want)
	}
	if out := h.ok("history", "k"); !strings.Contains(out, "took over") || !isMessage(winner.stderr.String(), "taking over") {
		t.Errorf("nothing shows the takeover:\n%s%s", out, &winner.stderr)
	}
}

func TestTakeoverOfCommandThatCannotStart(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	startDLM(t, store, "run", "--takeover", "1h", "k", "/missing").expect(127)
	startDLM(t, store, "run", "--takeover", "1h", "k", "true").expect(0)
}

func TestTakeoverOfLongestKey(t *testing.T) {
	t.Parallel()
	store, key := newStore(t), strings.Repeat("k", 502)
	startDLM(t, store, "run", "--takeover", "1h", key, "true").expect(0)
	if code, _, msg := runDLM(t, store, "run", "--takeover", "1h", key+"k", "true"); code != 64 || !isMessage(msg, "at most 502") {
		t.Errorf("exit code %d: %s", code, msg)
	}
}
