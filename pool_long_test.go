//go:build long

package dlm_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
)

// The callers arrive together, or at the rate at which the pool can serve them. Each asks
// again as soon as it has released its item.
func TestPoolStaysInUse(t *testing.T) {
	t.Parallel()
	type load struct {
		callers  int
		hold     time.Duration
		together bool
	}
	var loads []load
	for _, hold := range []time.Duration{5 * time.Second, 30 * time.Second} {
		loads = append(loads, load{100, hold, true}, load{100, hold, false}, load{150, hold, false})
	}
	for _, l := range loads {
		bubble(t, func(t *testing.T) {
			c, items := distantPool(t)
			ctx, cancel := context.WithCancel(t.Context())
			var inUse atomic.Int64
			var callers sync.WaitGroup
			for range l.callers {
				if !l.together {
					time.Sleep(l.hold / 100)
				}
				callers.Go(func() {
					for {
						_, lock, err := dlm.AcquireAny(ctx, c, "p", items, itemTTL, nil)
						if err != nil {
							return
						}
						inUse.Add(1)
						time.Sleep(l.hold)
						inUse.Add(-1)
						_ = lock.Release(t.Context()) // a failure would lower the use
					}
				})
			}
			const samples = 200
			var sum int64
			for range samples {
				time.Sleep(2 * l.hold / samples)
				sum += inUse.Load()
			}
			cancel()
			callers.Wait()
			mean := float64(sum) / samples
			t.Logf("%d callers, holds of %v, together %v: %.1f items in use, %d requests", l.callers, l.hold, l.together, mean, c.AllCalls())
			if mean < 95 {
				t.Error("want at least 95 items in use")
			}
		})
	}
}
