package dlm_test

import (
	"context"
	"errors"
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
