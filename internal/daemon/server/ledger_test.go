package server

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

func newTestLedger(t *testing.T) (l *ledger, reserve func(claimID) *claim) {
	auth, _ := access.NewAuthenticator("", access.DefaultLimits())
	client, _ := auth.Authenticate(nil)
	l = newLedger(DefaultLimits())
	return l, func(id claimID) *claim {
		c, err := l.reserve(client, id, "m", true, func(int) error { return nil })
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
}

func TestRenewalExpiresFewClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const count = 10 * expiriesPerStep
		l, reserve := newTestLedger(t)
		for i := range count {
			l.settle(reserve(claimID{"k", strconv.Itoa(i)}), true, time.Second)
		}
		time.Sleep(time.Second)
		l.renewed(new(access.Client), claimID{"k", "holder"}, time.Second)
		if want := count - expiriesPerStep + 1; len(l.claims) != want {
			t.Errorf("%d claims after a renewal, want %d", len(l.claims), want)
		}
		if got := l.totals(); got != (usage{locks: 1}) {
			t.Errorf("usage %+v, want the renewed lock only", got)
		}
	})
}

func TestClaimsExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, reserve := newTestLedger(t)
		l.settle(reserve(claimID{"k", "holder"}), true, 2*time.Second)
		l.settle(reserve(claimID{"k", "holder"}), true, time.Millisecond)
		l.settle(reserve(claimID{"k", "waiter"}), false, time.Second)
		l.settle(reserve(claimID{"k", "refused"}), false, 0)
		for _, want := range []usage{{2, 1}, {1, 0}, {0, 0}} {
			if got := l.totals(); got != want || len(l.claims) != want.locks {
				t.Fatalf("usage %+v with %d claims, want %+v", got, len(l.claims), want)
			}
			time.Sleep(time.Second)
		}
	})
}

func TestReleaseKeepsAnOverlappingAcquisition(t *testing.T) {
	l, reserve := newTestLedger(t)
	id := claimID{"k", "o"}
	c, since := reserve(id), l.sequence.Load()
	l.released(id, since)
	l.settle(c, true, time.Hour)
	l.released(id, since)
	if got := l.totals(); got.locks != 1 {
		t.Errorf("usage %+v, want one lock", got)
	}
}

func TestSubscriberLearnsOfMissedEvents(t *testing.T) {
	l, reserve := newTestLedger(t)
	reserve(claimID{"k", "o"})
	h := newHub(l)
	h.dispatch(driver.Event{Kind: driver.EventUp})
	slow, _ := h.subscribe("m")
	other, _ := h.subscribe("other")
	for range 2 * maxBacklog {
		h.dispatch(driver.Event{Kind: driver.EventWake, Lease: driver.Lease{Key: "k", Owner: "o"}})
	}
	if events, missed := h.take(slow); len(events) != maxBacklog || !missed || other.missed {
		t.Errorf("backlog %d, missed %v, other missed %v", len(events), missed, other.missed)
	}
	if h.markDown(); !other.missed {
		t.Error("the end of the store's subscription was not passed on")
	}
}
