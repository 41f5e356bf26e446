package verify

import (
	"context"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/memlock"
)

// noPermits stands for a quota that refuses part of the workload.
type noPermits struct{ *memlock.Backend }

func (b noPermits) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	if req.Limit > 1 {
		return driver.Lease{}, fmt.Errorf("%w: quota exceeded", driver.ErrInvalid)
	}
	return b.Backend.Acquire(ctx, req)
}

func TestIncompleteWorkloadIsUnknown(t *testing.T) {
	for reason, refuse := range map[string]bool{"quota exceeded": true, "exited before the run ended": false} {
		var history History
		synctest.Test(t, func(t *testing.T) {
			store := memlock.NewStore()
			run, err := Start(t.Context(), Config{RecoveryLimit: 30 * time.Second, Open: func(context.Context, Target) (Client, error) {
				backend, err := memlock.New(store, nil)
				if err != nil {
					return nil, err
				}
				if refuse {
					return NewClient(noPermits{backend})
				}
				return NewClient(backend)
			}})
			must(t, err)
			time.Sleep(10 * time.Second)
			if !refuse {
				must(t, run.members[1].Load().signal(syscall.SIGTERM))
			}
			history = run.Finish(t.Context())
		})
		if r := Check(history); r.Verdict != Unknown || !strings.Contains(r.String(), reason) {
			t.Errorf("want an unknown verdict with %q:\n%s", reason, r)
		}
	}
}
