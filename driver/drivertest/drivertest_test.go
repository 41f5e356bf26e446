package drivertest

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/memlock"
)

// window is the liveness window of the in-memory backends: short enough to be
// waited for, long enough for a busy machine.
const window = time.Second

// overMemory returns a harness on a new in-memory store, whose backends are
// changed by wrap.
func overMemory(t testing.TB, wrap func(driver.Backend) driver.Backend) *Harness {
	store := memlock.NewStore()
	return &Harness{Open: func(testing.TB) driver.Backend {
		b, err := memlock.New(store, &memlock.Options{LivenessWindow: window})
		if err != nil {
			t.Fatal(err)
		}
		if wrap == nil {
			return b
		}
		return wrap(b)
	}}
}

// sound lists correct backends with different sets of features.
var sound = []struct {
	name string
	wrap func(driver.Backend) driver.Backend
}{
	{"memory", nil},
	{"without notifications", hidden(Hidden{Notifier: true})},
	{"unreadable", hidden(Hidden{Inspector: true})},
	{"without force", hidden(Hidden{Forcer: true})},
	{"without several keys", hidden(Hidden{MultiAcquirer: true})},
	{"without downgrade", hidden(Hidden{Downgrader: true})},
	{"without resize", hidden(Hidden{Resizer: true})},
	{"bare", hidden(Hidden{Notifier: true, Inspector: true, Forcer: true, Downgrader: true, MultiAcquirer: true, Resizer: true})},
	{"exclusive only", func(b driver.Backend) driver.Backend {
		b = Hide(b, Hidden{Downgrader: true, Resizer: true})
		p := b.Properties()
		p.SharedMode, p.Permits = false, false
		return Intercept(b, Hooks{Properties: func() driver.Properties { return p }})
	}},
	{"wakes without handing over", wakeOnly},
	{"without deadlocks", func(b driver.Backend) driver.Backend {
		p := b.Properties()
		p.Deadlocks = false
		return Intercept(b, Hooks{
			Properties: func() driver.Properties { return p },
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				req.Party = ""
				return b.Acquire(ctx, req)
			},
		})
	}},
}

func hidden(h Hidden) func(driver.Backend) driver.Backend {
	return func(b driver.Backend) driver.Backend { return Hide(b, h) }
}

func TestSoundBackends(t *testing.T) {
	for _, s := range sound {
		// The quick suite relies on "bare", which lacks all optional interfaces at once.
		if strings.HasPrefix(s.name, "without ") && !longtest.Enabled {
			continue
		}
		t.Run(s.name, func(t *testing.T) {
			runInBubbles(t, Cases(), func(t *testing.T) *Harness { return overMemory(t, s.wrap) })
		})
	}
}

// only returns the cases with the given names.
func only(names ...string) []Case {
	return slices.DeleteFunc(Cases(), func(c Case) bool { return !slices.Contains(names, c.Name) })
}

// The wrappers that TestBrokenBackends breaks must pass when they are not broken.
func TestSoundSearch(t *testing.T) {
	runInBubbles(t, deadlockCases, func(t *testing.T) *Harness { return overMemory(t, search{}.wrapper()) })
}

// The rules for real time must accept a correct store, however slow some of its calls are.
func TestSlowCallsPassInRealTime(t *testing.T) {
	for _, c := range Cases() {
		if c.managerOnly() || c.saturates() {
			continue
		}
		t.Run(c.Name, func(t *testing.T) {
			t.Parallel()
			for slowCall := range longtest.Pick[int32](4, 20) {
				synctest.Test(t, func(t *testing.T) {
					var calls atomic.Int32
					h := overMemory(t, func(b driver.Backend) driver.Backend {
						return Intercept(b, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
							lease, err := b.Acquire(ctx, req)
							if calls.Add(1) == slowCall+1 {
								awaitFor(ctx.Done(), window/2)
							}
							return lease, err
						}})
					})
					c.test(t, h)
				})
			}
		})
	}
}

func TestSoundFreezing(t *testing.T) {
	runInBubbles(t, only("Backend/CallsEndWithTheirContexts"), func(t *testing.T) *Harness {
		wrap, freeze := freezing(false)
		h := overMemory(t, wrap)
		h.Freeze = freeze
		return h
	})
}
