package consullock

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// acquireBatch sends requests for the keys k0, k1 and so on while the batcher is busy.
func acquireBatch(ctx context.Context, f *fake, b *Backend, n int) []error {
	try := func(key string) error {
		_, err := b.Acquire(ctx, driver.Request{Key: key, Owner: "o", TTL: shortTTL, Limit: 1})
		return err
	}
	var calls sync.WaitGroup
	busy := make(chan struct{})
	for i := range maxWritesInFlight {
		f.next(&fault{what: fmt.Sprintf("lock dlm/busy%d/lock", i), hold: busy})
		calls.Go(func() { _ = try(fmt.Sprint("busy", i)) })
		synctest.Wait()
	}
	errs := make([]error, n)
	for i := range errs {
		calls.Go(func() { errs[i] = try(fmt.Sprint("k", i)) })
	}
	synctest.Wait()
	close(busy)
	calls.Wait()
	return errs
}

func TestConflictAffectsOneCallOfABatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const calls = 100
		f, b := newFake(t)
		seed(f, "k7", "other", 1)
		requests, _ := f.cost(func() {
			for i, err := range acquireBatch(t.Context(), f, b, calls) {
				if i == 7 && !errors.Is(err, driver.ErrHeld) || i != 7 && err != nil || len(f.tickets(t, fmt.Sprint("k", i))) != 1 {
					t.Errorf("Acquire(k%d) = %v", i, err)
				}
			}
		})
		if requests > calls/4 {
			t.Errorf("%d calls took %d requests", calls, requests)
		}
	})
}

func TestLateBatchAfterWithdrawal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		late := make(chan struct{})
		f.next(&fault{what: "lock dlm/k0/lock", hold: late})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for _, err := range acquireBatch(ctx, f, b, 3) {
			if err == nil || storeerr.HadNoEffect(err) {
				t.Errorf("Acquire = %v, want an unknown outcome", err)
			}
		}
		if err := b.Release(t.Context(), driver.Lease{Key: "k0", Owner: "o"}); err != nil {
			t.Error(err)
		}
		lease := hold(t, b, "k1", "o", shortTTL)
		close(late)
		nothingLeft(t, f, b, "k0")
		stays(t, f, b, lease)
	})
}

func TestDeniedKeyAffectsOneCallOfABatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		denied := &fault{what: "lock dlm/k0/lock", err: errors.New(permissionDenied)}
		f.next(denied, denied)
		if errs := acquireBatch(t.Context(), f, b, 3); !is(errs[0], ProblemPermission) || errs[1] != nil || errs[2] != nil {
			t.Errorf("errors = %v, want a permission error for the first key only", errs)
		}
	})
}
