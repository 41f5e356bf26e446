package gocronlock_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

// A node that is cut off for longer than the minimum hold must not claim the
// tick when it returns.
func TestPartitionedNodeSkipsTick(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const minHold = 10 * time.Second
		store := memlock.NewStore()
		backend, err := memlock.New(store, nil)
		if err != nil {
			t.Fatal(err)
		}
		faults := drivertest.NewFaults(backend)
		cutOff, err := dlm.NewManager(faults.Backend(), nil)
		if err != nil {
			t.Fatal(err)
		}
		defer cutOff.Close(t.Context())
		time.AfterFunc(13*time.Second, faults.Inject(drivertest.Fault{Kind: drivertest.Hang}).Remove)

		run, err := locker(t, manager(t, store), minHold).Lock(t.Context(), "report")
		if err != nil {
			t.Fatal(err)
		}
		if err := run.Unlock(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, err := locker(t, cutOff, minHold).Lock(t.Context(), "report"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("second claim of the tick: %v, want DeadlineExceeded", err)
		}
	})
}
