package cas_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
)

// clockCorrection is a course of the store's clock, as its offset at a time since a holder's last renewal.
type clockCorrection struct {
	offset func(time.Duration) time.Duration
	late   time.Duration // how long after its TTL the lock must be free
}

var clockCorrections = map[string]clockCorrection{
	"behind and corrected": {offset: func(d time.Duration) time.Duration {
		if d.Abs() <= time.Second {
			return -35 * time.Second
		}
		return 0
	}, late: 2 * time.Second},
	"slewed": {offset: func(d time.Duration) time.Duration { return d / 12 }, late: time.Second},
	"small steps after a large step": {offset: func(d time.Duration) time.Duration {
		if d < -15*time.Second {
			return -time.Hour
		}
		return d.Truncate(4*time.Second) / 20
	}, late: time.Second},
}

func TestCorrectionsOfTheStoreClock(t *testing.T) {
	t.Parallel()
	kinds := map[string]driver.Request{"exclusive": {Limit: 1}, "shared": {Limit: 1, Mode: driver.Shared}, "permits": {Limit: 2}}
	for name, c := range clockCorrections {
		for kind, req := range kinds {
			req.Key, req.TTL = "k", 30*time.Second
			t.Run(name+"/"+kind, func(t *testing.T) {
				for after, want := range map[time.Duration]error{
					3 * time.Second: driver.ErrHeld, req.TTL - req.TTL/100: driver.ErrHeld, req.TTL + c.late: nil,
				} {
					synctest.Test(t, func(t *testing.T) {
						if err := c.tryAfter(t, req, after); !errors.Is(err, want) {
							t.Errorf("after %v: got %v, want %v", after, err, want)
						}
					})
				}
			})
		}
	}
}

// tryAfter returns the result of a rival's first attempt on a key, this long after the last
// renewal. Until then the rival reads only another key, so it cannot time the lease itself.
func (c clockCorrection) tryAfter(t *testing.T, req driver.Request, after time.Duration) error {
	s := newServer()
	holder, rival := s.open(t), s.open(t)
	renewal := time.Now().Add(20 * time.Second)
	c.runUntil(t, s, rival, renewal, -19*time.Second)
	var leases []driver.Lease
	for i := range req.Limit {
		req.Owner = fmt.Sprint("holder", i)
		lease, err := holder.Acquire(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		leases = append(leases, lease)
	}
	c.runUntil(t, s, rival, renewal, 0)
	for _, lease := range leases {
		if err := extend(t.Context(), holder, lease); err != nil {
			t.Fatal(err)
		}
	}
	c.runUntil(t, s, rival, renewal, after)
	req.Owner, req.Mode = "rival", driver.Exclusive
	_, err := rival.Acquire(t.Context(), req)
	return err
}

func (c clockCorrection) runUntil(t *testing.T, s *server, rival *cas.Backend, origin time.Time, end time.Duration) {
	for time.Since(origin) < end {
		time.Sleep(min(time.Second/2, end-time.Since(origin)))
		s.locked(func() { s.offset = c.offset(time.Since(origin)) })
		if _, err := rival.Inspect(t.Context(), "other"); err != nil {
			t.Fatal(err)
		}
	}
}

// A late renewal lowers the stored TTL but not the timer, and a waiter's write lowers what the
// record has left. Neither value then tells whether the timer started before a step.
func TestTimerLongerThanItsTTLSurvivesAStep(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		holder, waiter, rival := s.open(t), s.open(t), s.open(t)
		acquire(t, waiter, "before1", "b", time.Second)
		acquire(t, rival, "before2", "c", time.Second)
		lease := acquire(t, holder, "k", "a", time.Minute)
		lease.TTL = time.Second
		if err := extend(t.Context(), holder, lease); err != nil {
			t.Fatal(err)
		}
		s.locked(func() { s.offset = time.Hour })
		acquire(t, waiter, "after1", "b", time.Second)
		acquire(t, rival, "after2", "c", time.Second)
		time.Sleep(40 * time.Second)
		req := request("k", "b", time.Second)
		req.Enqueue = true
		if _, err := waiter.Acquire(t.Context(), req); !errors.Is(err, driver.ErrHeld) {
			t.Fatal(err)
		}
		release(t, waiter, driver.Lease{Key: "k", Owner: "b"})
		if isFree(t, rival) {
			t.Error("the key is free after 40s of a minute")
		}
	})
}
