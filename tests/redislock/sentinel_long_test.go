//go:build long

package redislock_test

import (
	"fmt"
	"os"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestConformanceSentinel(t *testing.T) {
	t.Parallel()
	s := startStableSentinel(t)
	drivertest.Run(t, func(t *testing.T) *drivertest.Harness { return slower(harness(t, failover(s), redislock.Options{})) })
}

func TestConformanceSentinelAcknowledged(t *testing.T) {
	t.Parallel()
	s := startStableSentinel(t)
	drivertest.Run(t, func(t *testing.T) *drivertest.Harness {
		return slower(harness(t, failover(s), redislock.Options{Replicas: 1}))
	})
}

// slower is for stores where a call takes longer.
func slower(h *drivertest.Harness) *drivertest.Harness {
	h.Unit = 2 * unit
	return h
}

// failures are the ways in which a primary goes.
var failures = []struct {
	name string
	// fail makes a primary go, and returns how it comes back.
	fail func(s *servers.Sentinels, primary *servers.Redis) (mend func())
}{
	{"command", func(s *servers.Sentinels, _ *servers.Redis) func() {
		s.Failover()
		return func() {}
	}},
	{"kill", func(_ *servers.Sentinels, primary *servers.Redis) func() {
		primary.Kill()
		return primary.Restart
	}},
	{"stop", func(_ *servers.Sentinels, primary *servers.Redis) func() {
		primary.Pause()
		return primary.Resume
	}},
}

// After a failover everybody goes on with the new primary.
func TestSentinelFailover(t *testing.T) {
	t.Parallel()
	s := servers.StartSentinel(t, nil)
	for _, f := range failures {
		t.Run(f.name, func(t *testing.T) {
			opts := redislock.Options{Prefix: newPrefix()}
			open := func() *dlm.Manager { return manage(t, failover(s)(nil), opts) }
			a, b, c, d := open(), open(), open(), open()
			var held []*dlm.Lock
			for i := range 10 {
				held = append(held, take(t, a, fmt.Sprint("held", i)))
			}
			goOn(t, a, held...)
			lossy := takeFor(t, a, "lossy", lossyTTL)
			after, during := wait(t, b, held[0].Key), wait(t, b, "lossy")
			second := wait(t, c, held[0].Key)
			var book ledger
			stop := book.work(t, 3, c, d)
			book.progress(t, time.Now())
			primary := s.Primary()
			inStep(t, primary, 1)

			start := time.Now()
			mend := f.fail(s, primary)
			var wg sync.WaitGroup
			wg.Go(func() { drop(t, lossy) })
			s.WaitPrimary(primary)
			replaced := time.Since(start)
			goOn(t, a, held[1:]...)
			extended := time.Since(start)
			l := during.granted(t)
			served := l.AcquiredAt.Sub(start)
			dropUnsure(t, l, opts.Replicas)
			wg.Wait()
			released := time.Now()
			drop(t, held[0])
			drop(t, after.granted(t))
			drop(t, second.granted(t))
			t.Logf("replaced after %v, renewed after %v, a waiter whose holder released meanwhile was served after %v, "+
				"two waiters within %v of a release", replaced, extended, served, time.Since(released))
			book.progress(t, start)
			passesOn(t, b, d, "pass")
			mend()
			s.WaitReady()
			book.progress(t, start)
			passesOn(t, b, d, "pass")
			goOn(t, a, held[1:]...)
			for _, l := range held[1:] {
				drop(t, l)
			}
			stop()
			overlaps := book.overlaps(t)
			t.Logf("%d grants, %d lost, %d overlaps %v", book.grants.Load(), book.lost.Load(), len(overlaps), overlaps)
		})
	}
}

// TestFailovers replaces the primary again and again under load, 3 times or as
// often as DLM_TEST_FAILOVERS says. No lock that a replica has acknowledged may
// be granted twice, and all are served again.
func TestFailovers(t *testing.T) {
	t.Parallel()
	times := 3
	if n, err := strconv.Atoi(os.Getenv("DLM_TEST_FAILOVERS")); err == nil {
		times = n
	}
	// With the default timers a replaced primary accepts writes for the longest time.
	s := servers.StartSentinel(t, &servers.SentinelConfig{DefaultTimers: true})
	opts := redislock.Options{Prefix: newPrefix(), Replicas: 1}
	open := func() *dlm.Manager { return manage(t, failover(s)(nil), opts) }
	var book ledger
	stop := book.work(t, 3, open(), open())
	book.progress(t, time.Now())
	holder := open()
	held := takeFor(t, holder, "held", time.Minute) // Sentinels may need several elections
	var total, worst time.Duration
	for i := range times {
		f := failures[i%len(failures)]
		goOn(t, holder, held)
		primary := s.Primary()
		start := time.Now()
		mend := f.fail(s, primary)
		s.WaitPrimary(primary)
		replaced := time.Since(start)
		mend()
		// While there is no replica, there are no locks.
		s.WaitReady()
		ready := time.Now()
		served := book.progress(t, ready)
		total, worst = total+served, max(worst, served)
		t.Logf("%s: replaced after %v, with a replica again after %v, served %v later", f.name, replaced, ready.Sub(start), served)
	}
	goOn(t, holder, held)
	drop(t, held)
	stop()
	overlaps := book.overlaps(t)
	t.Logf("%d failovers, %d grants, %d lost, %d overlaps; served %v after the replica was back, at most %v",
		times, book.grants.Load(), book.lost.Load(), len(overlaps), total/time.Duration(times), worst)
	if len(overlaps) > 0 {
		t.Errorf("granted twice: %v", overlaps)
	}
}
