package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
)

const (
	ms  = time.Millisecond
	sec = time.Second
	// validity is how long after its request a lock with the default TTL is valid:
	// 30s, less 1% and 1ms.
	validity = 29699 * ms
)

var (
	errStoreDown = errors.New("the store is down")
	started      = logEntry{"start", 0}
)

func TestCommandIsStoppedBeforeExpiry(t *testing.T) {
	for _, c := range []struct {
		flags, grace string
		term, kill   time.Duration
	}{
		{"", "", validity - 10*sec, validity - 2*sec},
		{"--grace 15", "4", validity - 15*sec, validity - 2*sec},
		{"", "4", validity - 4*sec, validity - 2*sec},
		{"--ttl 12", "", 11879*ms - 4*sec, 11879*ms - sec},
		{"--max-hold 1h", "", validity - 10*sec, validity - 2*sec},
	} {
		inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
			h.env["DLM_GRACE"] = c.grace
			h.run(c.flags)
			h.fail(errStoreDown)
			h.expect(79, "was not renewed in time; stopping the command before the lock expires: the store is down",
				released(started, logEntry{"SIGTERM", c.term}, logEntry{"SIGKILL", c.kill})...)
		})
	}
}

func TestRenewalsMoveTheStop(t *testing.T) {
	inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
		h.run("")
		h.sleepUntil(5 * time.Minute)
		deadline := h.renewedAt() + validity
		h.fail(errStoreDown)
		h.expect(79, "was not renewed in time",
			released(started, logEntry{"SIGTERM", deadline - 10*sec}, logEntry{"SIGKILL", deadline - 2*sec})...)
	})
}

func TestFailedRenewalIsRetried(t *testing.T) {
	for _, err := range []error{errStoreDown, dlm.ErrInvalid} {
		inVirtualTime(t, func(t *testing.T, h *virtualHost) {
			h.run("")
			h.fail(err)
			h.sleepUntil(15 * sec)
			h.fail(nil)
			h.sleepUntil(time.Minute)
			h.running().exit(3)
			h.expect(3, "the lock on k was renewed", started, logEntry{"release", time.Minute}, logEntry{"dlm exits", time.Minute})
			if msg := h.stderr.String(); strings.Count(msg, "cannot renew") != 1 {
				t.Errorf("want one warning:\n%s", msg)
			}
		})
	}
}

func TestLateRenewalDoesNotCancelTheStop(t *testing.T) {
	inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
		const term, kill = validity - 10*sec, validity - 2*sec
		h.run("")
		h.fail(errStoreDown)
		h.sleepUntil(term)
		h.fail(nil)
		h.expect(79, "the lock on k was renewed",
			released(started, logEntry{"SIGTERM", term}, logEntry{"SIGKILL", kill})...)
	})
}

func TestStoppedCommandCannotReportSuccess(t *testing.T) {
	inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
		h.run("")
		h.fail(errStoreDown)
		h.sleepUntil(20 * sec)
		h.running().exit(0)
		h.expect(79, "was not renewed in time",
			started, logEntry{"SIGTERM", validity - 10*sec}, logEntry{"release", 20 * sec}, logEntry{"dlm exits", 20 * sec})
	})
}

func TestFallbackKillsBeforeExpiry(t *testing.T) {
	inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
		h.run("")
		h.running().freezeSupervisor()
		h.fail(errStoreDown)
		h.expect(79, "did not stop it in time", released(started, logEntry{"fallback", validity - sec})...)
	})
}

func TestLostLockStopsTheCommand(t *testing.T) {
	for _, c := range []struct {
		reason  dlm.LostReason
		notice  time.Duration
		message string
	}{
		{dlm.ReasonGone, 250 * ms, "it was removed from the store; stopping"},
		{dlm.ReasonTaken, 250 * ms, "has a new holder; stopping"},
		{dlm.ReasonSession, 250 * ms, "the store has ended the session; stopping"},
		{dlm.ReasonExpired, 0, "it was not renewed in time; stopping"},
	} {
		inVirtualTime(t, func(t *testing.T, h *virtualHost) {
			h.run("")
			h.fail(&dlm.LostError{Key: "k", Token: 1, Reason: c.reason})
			noticed := h.nextRenewal()
			h.expect(79, c.message,
				started, logEntry{"SIGTERM", noticed}, logEntry{"SIGKILL", noticed + c.notice}, logEntry{"dlm exits", noticed + c.notice})
			if msg := h.stderr.String(); strings.Count(msg, "stopping") != 1 {
				t.Errorf("want one reason:\n%s", msg)
			}
		})
	}
}

func TestFallbackKillsAfterALoss(t *testing.T) {
	inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
		h.run("")
		h.running().freezeSupervisor()
		h.fail(&dlm.LostError{Key: "k", Token: 1, Reason: dlm.ReasonGone})
		fallback := h.nextRenewal() + 500*ms
		h.expect(79, "did not stop it in time", started, logEntry{"fallback", fallback}, logEntry{"dlm exits", fallback})
	})
}

func TestLossIsFoundAtRelease(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *virtualHost) {
		h.run("")
		if _, err := h.other.ForceRelease(t.Context(), "k", 0); err != nil {
			t.Fatal(err)
		}
		h.running().exit(0)
		h.expect(79, "before the command finished", started, logEntry{"dlm exits", 0})
	})
}

func TestKilledSupervisorIsAnInternalError(t *testing.T) {
	inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
		h.run("")
		h.running().killSupervisor()
		h.expect(70, "was killed; killing the command", started, logEntry{"release", 0}, logEntry{"dlm exits", 0})
	})
}

func TestMaxHoldStopsTheCommand(t *testing.T) {
	inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
		const kill = time.Hour + 8*sec
		h.run("--max-hold 1h")
		h.expect(124, "has run for 1h0m0s (--max-hold)",
			released(started, logEntry{"SIGTERM", time.Hour}, logEntry{"SIGKILL", kill})...)
	})
}

func TestLeftoversAreStoppedBeforeTheRelease(t *testing.T) {
	inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
		h.run("")
		h.running().exitLeavingChild()
		h.expect(0, "left processes behind",
			released(started, logEntry{"SIGTERM", sec}, logEntry{"SIGKILL", 9 * sec})...)
	})
}

// The command decides what a signal means. Until it exits, the lock is renewed.
func TestSignalsAreOnlyForwarded(t *testing.T) {
	inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
		h.run("")
		log := []logEntry{started}
		for _, sig := range []syscall.Signal{
			syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2,
			syscall.SIGWINCH, syscall.SIGTSTP, syscall.SIGCONT,
		} {
			h.signal(sig)
			log = append(log, logEntry{"forward " + sig.String(), 0})
		}
		h.sleepUntil(time.Minute)
		h.running().exit(0)
		h.expect(0, "", append(log, logEntry{"release", time.Minute}, logEntry{"dlm exits", time.Minute})...)
	})
}

// A lock that was handed over has less time left than --grace until its first renewal.
func TestHandedOverLockIsRenewedBeforeTheStart(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *virtualHost) {
		const deadline = 5*sec + validity
		first := acquire(t, h.other, "k", nil)
		h.run("")
		h.sleepUntil(5 * sec)
		if err := first.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		h.fail(errStoreDown)
		h.expect(79, "was not renewed in time", released(logEntry{"start", 5 * sec},
			logEntry{"SIGTERM", deadline - 10*sec}, logEntry{"SIGKILL", deadline - 2*sec})...)
	})
}

func TestCommandDoesNotStartTooCloseToExpiry(t *testing.T) {
	inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
		h.setFault(func(context.Context) error {
			h.fail(fmt.Errorf("%w: %w", dlm.ErrNotApplied, errStoreDown))
			time.Sleep(2 * sec) // the response takes two thirds of the TTL
			return nil
		})
		h.run("--ttl 3")
		h.expect(79, "the store is down; the command was not started", logEntry{"dlm exits", 2969 * ms})
	})
}

func TestSignalEndsTheWaitForTheFirstRenewal(t *testing.T) {
	inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
		h.session = 8 * sec
		h.setFault(func(context.Context) error {
			h.fail(errStoreDown)
			return nil
		})
		h.run("")
		h.sleepUntil(sec)
		h.signal(syscall.SIGTERM)
		h.expect(143, "while renewing the lock on k; the command was not started", logEntry{"release", sec}, logEntry{"dlm exits", sec})
	})
}
