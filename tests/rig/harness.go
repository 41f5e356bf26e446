package rig

import (
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/tests/servers"
)

var namespaces atomic.Int64

// Namespace returns a name that is unique in this process. Tests that share a
// server use it as their prefix or schema.
func Namespace() string { return "t" + strconv.FormatInt(namespaces.Add(1), 10) }

// Harness returns a conformance harness that gives each backend its own
// [Network], and implements Kill and Freeze with it.
func Harness(tb testing.TB, unit time.Duration, open func(*Network) (driver.Backend, error)) *drivertest.Harness {
	var mu sync.Mutex
	networks := make(map[driver.Backend]*Network)
	applyAll := func(fault func(*servers.Proxy)) {
		mu.Lock()
		defer mu.Unlock()
		for _, n := range networks {
			n.Apply(fault)
		}
	}
	return &drivertest.Harness{
		Unit: unit,
		Open: func(t testing.TB) driver.Backend {
			n := NewNetwork(tb)
			b, err := open(n)
			if err != nil {
				t.Fatal(err)
			}
			tb.Cleanup(func() { b.Close() })
			mu.Lock()
			defer mu.Unlock()
			networks[b] = n
			return b
		},
		Kill: func(_ testing.TB, b driver.Backend) {
			mu.Lock()
			defer mu.Unlock()
			networks[b].Apply((*servers.Proxy).Refuse)
		},
		Freeze: func(testing.TB) (thaw func()) {
			applyAll((*servers.Proxy).Blackhole)
			return func() { applyAll((*servers.Proxy).Resume) }
		},
	}
}

// Operations runs [drivertest.Operations] with the seeds 0 to seeds-1, in
// parallel.
func Operations(t *testing.T, seeds uint64, open func(*testing.T) *drivertest.Harness) {
	for seed := range seeds {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			drivertest.Operations(t, seed, open)
		})
	}
}

// LimitCases returns a function that blocks a test until fewer than n admitted
// tests are running. A test may call it more than once. A repeat of a conformance case
// uses the place of its first run, which waits for it.
func LimitCases(n int) (admit func(testing.TB)) {
	slots := make(chan struct{}, n)
	var admitted sync.Map
	return func(tb testing.TB) {
		name, _, _ := strings.Cut(tb.Name(), "/repeat/")
		if _, repeated := admitted.LoadOrStore(name, true); !repeated {
			slots <- struct{}{}
			tb.Cleanup(func() { <-slots })
		}
	}
}
