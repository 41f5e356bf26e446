package cas_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/patterntest"
)

// exactHarness has a store without latency, so the suites check timing exactly.
func exactHarness(tb testing.TB) *drivertest.Harness {
	s, window := newServer(), drivertest.LivenessWindow(tb, time.Second)
	return &drivertest.Harness{
		Open: func(tb testing.TB) driver.Backend {
			b := open(tb, watching{&conn{server: s}}, cas.Options{LivenessWindow: window})
			b.UseExactTickets()
			return b
		},
		Forget: func(_ testing.TB, key string) { s.delete(key) },
		Freeze: s.freeze,
	}
}

// coarseHarness has a store with latency, no watches and a clock of whole seconds.
func coarseHarness(tb testing.TB) *drivertest.Harness {
	s, window := newServer(), drivertest.LivenessWindow(tb, time.Second)
	s.resolution = time.Second
	return &drivertest.Harness{
		Open: func(tb testing.TB) driver.Backend {
			return open(tb, &conn{server: s, delay: 200 * time.Microsecond}, cas.Options{LivenessWindow: window, ClockResolution: time.Second})
		},
		Overrun: max(2*time.Second, window/4),
		Forget:  func(_ testing.TB, key string) { s.delete(key) },
		Freeze:  s.freeze,
	}
}

func TestConformance(t *testing.T) {
	t.Parallel()
	for name, harness := range map[string]func(testing.TB) *drivertest.Harness{"exact": exactHarness, "coarse": coarseHarness} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			open := func(t *testing.T) *drivertest.Harness { return harness(t) }
			drivertest.RunSynctest(t, open)
			for seed := range uint64(5) {
				t.Run(fmt.Sprint("Operations/", seed), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) { drivertest.Operations(t, seed, open) })
				})
			}
		})
	}
}

func TestPatterns(t *testing.T) {
	t.Parallel()
	patterntest.RunSynctest(t, patterntest.Over(exactHarness))
}
