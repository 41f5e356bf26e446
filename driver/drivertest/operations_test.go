package drivertest

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/memlock"
)

// exactMemory is a harness whose tickets lapse between whole milliseconds.
func exactMemory(t testing.TB) *Harness {
	store := memlock.NewStore()
	return &Harness{virtual: true, Open: func(testing.TB) driver.Backend {
		b, err := memlock.New(store, &memlock.Options{LivenessWindow: time.Second + 20*time.Microsecond})
		if err != nil {
			t.Fatal(err)
		}
		return b
	}}
}

// FuzzOperations compares memlock, the reference backend, with the model in
// every detail, down to the nanosecond.
func FuzzOperations(f *testing.F) {
	f.Add([]byte{0, 0, 1, 0, 1, 1, 8, 0, 0, 0, 1, 1})
	for seed := range longtest.Pick(16, 64) {
		script := make([]byte, 200*opBytes)
		x := uint32(seed)
		for i := range script {
			x = x*1664525 + 1013904223
			script[i] = byte(x >> 24)
		}
		f.Add(script)
	}
	f.Fuzz(func(t *testing.T, script []byte) {
		synctest.Test(t, func(t *testing.T) {
			if err := operate(t, exactMemory(t), script[:min(len(script), 2000*opBytes)]); err != nil {
				t.Error(err)
			}
		})
	})
}

func TestOperations(t *testing.T) {
	for _, s := range sound {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			for seed := range longtest.Pick[uint64](1, 20) {
				synctest.Test(t, func(t *testing.T) {
					Operations(t, seed, func(t *testing.T) *Harness { return overMemory(t, s.wrap) })
				})
			}
		})
	}
}

// TestOperationsFindBreakages checks that random operations alone detect these
// breakages.
func TestOperationsFindBreakages(t *testing.T) {
	for _, b := range breakages {
		switch b.name {
		case "a release is lost", "tokens are reused", "the token is ignored", "a withdrawn ticket stays", "grants never expire",
			"a renewal shortens", "a try jumps the queue", "last come, first served", "a refreshed ticket loses its place",
			"dead waiters stay", "a refused try leaves a ticket", "shared is exclusive", "exclusive is shared", "one permit too many",
			"one permit too few", "any limit goes", "ForceRelease ignores the token", "losses are hidden", "Close releases",
			"deadlocks are not found", "circles through the queue are not found", "what is over counts in a circle",
			"readers count for readers in a circle", "permits count in a circle", "the ticket of a deadlock stays":
		default:
			continue
		}
		t.Run(b.name, func(t *testing.T) {
			t.Parallel()
			for seed := range byte(100) {
				var err error
				synctest.Test(t, func(t *testing.T) {
					h := exactMemory(t)
					open := h.Open
					wrap := b.wrap()
					h.Open = func(t testing.TB) driver.Backend { return wrap(open(t)) }
					script := make([]byte, 200*opBytes)
					x := uint32(seed) + 1000
					for i := range script {
						x = x*1664525 + 1013904223
						script[i] = byte(x >> 24)
					}
					err = operate(t, h, script)
				})
				if err != nil {
					t.Logf("seed %d: %v", seed, err)
					return
				}
			}
			t.Errorf("100 random runs did not find out that %s", b.name)
		})
	}
}

// TestOperationsLeaveTime checks that a store whose grants begin late in the call is not
// blamed for ending them late.
func TestOperationsLeaveTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := exactMemory(t)
		h.virtual = false
		open := h.Open
		h.Open = func(t testing.TB) driver.Backend {
			b := open(t)
			return Intercept(b, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				time.Sleep(2 * opMargin)
				return b.Acquire(ctx, req)
			}})
		}
		if err := operate(t, h, []byte{0, 0, 1, 18, 0, 0}); err != nil {
			t.Error(err)
		}
	})
}

// A grant that expires during a slow call must not be reported as a wrong response.
func TestOperationsAllowExpiryDuringACall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		calls := 0
		h := overMemory(t, func(b driver.Backend) driver.Backend {
			return Intercept(b, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				if calls++; calls == 2 {
					time.Sleep(3 * time.Second)
				}
				return b.Acquire(ctx, req)
			}})
		})
		if err := operate(t, h, []byte{0, 0, 1, 0, 1, 1, 0, 2, 1}); err != nil {
			t.Error(err)
		}
	})
}

// TestOperationsReportHangs checks that a single hung call fails the run.
func TestOperationsReportHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hung := false
		open := func(t *testing.T) *Harness {
			h := overMemory(t, nil)
			open := h.Open
			h.Open = func(t testing.TB) driver.Backend {
				b := open(t)
				return Intercept(b, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
					if !hung {
						hung = true
						<-ctx.Done()
						return driver.Lease{}, ctx.Err()
					}
					return b.Acquire(ctx, req)
				}})
			}
			return h
		}
		err := operate(t, open(t), []byte{0, 0, 1})
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%v, want the call that hung", err)
		}
	})
}
