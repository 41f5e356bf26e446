package consullock

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
)

func TestStalledReleaseDoesNotDelayRenewals(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		applied bool
		timeout time.Duration
	}{
		"request stalls":  {false, time.Hour},
		"response stalls": {true, time.Hour},
		"timed out":       {false, time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, b := newFake(t)
				released, kept := hold(t, b, "released", "o", shortTTL), hold(t, b, "kept", "o", shortTTL)
				stall := &fault{what: "delete dlm/released/lock", late: c.applied, hold: make(chan struct{})}
				f.next(stall, stall)
				ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
				defer cancel()
				go func() { _ = b.Release(ctx, released) }()
				time.Sleep(time.Second)
				time.AfterFunc(time.Second, func() { close(stall.hold) })

				start, batch := time.Now(), []driver.Renewal{{Lease: released}, {Lease: kept}}
				b.Extend(t.Context(), batch)
				if took := time.Since(start); took > 0 || !errors.Is(batch[0].Err, driver.ErrNotApplied) || batch[1].Err != nil {
					t.Errorf("Extend = %v, %v after %v; want ErrNotApplied, nil at once", batch[0].Err, batch[1].Err, took)
				}
				if err := extend(t, b, released, shortTTL); !errors.Is(err, driver.ErrLost) {
					t.Errorf("Extend of the released lock alone = %v, want ErrLost", err)
				}
				nothingLeft(t, f, b, "released")
				stays(t, f, b, kept)
			})
		})
	}
}
