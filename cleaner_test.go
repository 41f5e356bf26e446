package dlm_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

// A call that fails cleans up with a timeout of its own, which is not the caller's.
func TestCleanupTimeoutIsNotTheCallers(t *testing.T) {
	withoutAcquireAll := func(b driver.Backend) driver.Backend {
		return drivertest.Hide(b, drivertest.Hidden{MultiAcquirer: true})
	}
	acquireMulti := func(t *testing.T, c *client) error {
		_, err := dlm.AcquireMulti(t.Context(), c.Manager, abc, time.Minute)
		return err
	}
	for name, tt := range map[string]struct {
		wrap    func(driver.Backend) driver.Backend
		fault   drivertest.Fault
		cleanup drivertest.Op
		call    func(*testing.T, *client) error
	}{
		"one key": {nil, drivertest.Fault{Op: drivertest.OpAcquire}, drivertest.OpWithdraw, func(t *testing.T, c *client) error {
			_, err := c.AcquireLock(t.Context(), "k", time.Minute)
			return err
		}},
		"several keys at once": {nil, drivertest.Fault{Op: drivertest.OpAcquireAll}, drivertest.OpWithdraw, acquireMulti},
		"several keys in turn": {withoutAcquireAll, drivertest.Fault{Op: drivertest.OpAcquire, Key: "b"}, drivertest.OpRelease, acquireMulti},
		"downgrade": {nil, drivertest.Fault{Op: drivertest.OpDowngrade}, drivertest.OpRelease, func(t *testing.T, c *client) error {
			_, err := c.rw(t).Downgrade(t.Context(), c.write(t, t.Context(), time.Minute))
			return err
		}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				if tt.wrap == nil {
					tt.wrap = func(b driver.Backend) driver.Backend { return b }
				}
				c := openVia(t, memlock.NewStore(), nil, tt.wrap)
				tt.fault.Kind = drivertest.Swallow
				defer c.Inject(tt.fault).Remove()
				defer c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: tt.cleanup}).Remove()
				err := tt.call(t, c)
				if !errors.Is(err, drivertest.ErrFault) || !errors.Is(err, dlm.ErrIndeterminate) {
					t.Errorf("got %v, want the fault and ErrIndeterminate", err)
				}
				if errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("the context has not ended, but the error matches DeadlineExceeded: %v", err)
				}
			})
		})
	}
}

func TestCleanerWidensOnlyWhileItSucceeds(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var down atomic.Bool
		var inFlight atomic.Int64
		c := openVia(t, memlock.NewStore(), nil, func(b driver.Backend) driver.Backend {
			return drivertest.Intercept(b, drivertest.Hooks{Release: func(ctx context.Context, l driver.Lease) error {
				inFlight.Add(1)
				defer inFlight.Add(-1)
				select {
				case <-time.After(3 * sec):
				case <-ctx.Done():
					return ctx.Err()
				}
				if down.Load() {
					return drivertest.ErrFault
				}
				return b.Release(ctx, l)
			}})
		})
		ctx, cancel := context.WithTimeout(t.Context(), sec)
		defer cancel()
		for _, l := range c.lockMany(t, "k", 1000, time.Hour) {
			go func() { wantErr(t, l.Release(ctx), dlm.ErrIndeterminate) }()
		}
		advance(2 * sec)
		for round, want := range []int64{4, 8, 16, 32, 64, 128, 128, 4, 8} {
			if got := inFlight.Load(); got != want {
				t.Errorf("round %d has %d requests, want %d", round, got, want)
			}
			down.Store(round == 6)
			advance(3 * sec)
		}
		advance(time.Minute) // for the rest
	})
}
