package drivertest

import (
	"context"
	"strings"
	"testing"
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

// Some of these can do less than others, but none does anything wrong.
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
			RunSynctest(t, func(t *testing.T) *Harness { return overMemory(t, s.wrap) })
		})
	}
}

func TestSoundSearch(t *testing.T) {
	RunSynctest(t, func(t *testing.T) *Harness { return overMemory(t, search{}.wrapper()) })
}

func TestSoundFreezing(t *testing.T) {
	RunSynctest(t, func(t *testing.T) *Harness {
		wrap, freeze := freezing(false)
		h := overMemory(t, wrap)
		h.Freeze = freeze
		return h
	})
}
