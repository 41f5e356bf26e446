package neighbor

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/memlock"
)

// faultyBackend fails the calls for which it has an error.
type faultyBackend struct {
	driver.Backend
	extend, release error
}

func (b faultyBackend) Extend(ctx context.Context, batch []driver.Renewal) {
	if b.extend == nil {
		b.Backend.Extend(ctx, batch)
		return
	}
	for i := range batch {
		batch[i].Err = b.extend
	}
}

func (b faultyBackend) Release(ctx context.Context, lease driver.Lease) error {
	if b.release != nil {
		return b.release
	}
	return b.Backend.Release(ctx, lease)
}

func TestBystanderCountsLostLocks(t *testing.T) {
	const locks = bystanderLocks + bystanderReaders
	down := errors.New("the store is down")
	for _, tc := range []struct {
		name            string
		extend, release error
		lost            int
	}{
		{"healthy", nil, nil, 0},
		{"renewals fail", down, nil, locks},
		{"the store has dropped the locks", nil, driver.ErrLost, locks},
		{"only releases fail", nil, down, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := memlock.NewStore()
				stop, err := hold(t.Context(), func() (verify.Client, error) {
					backend, err := memlock.New(store, nil)
					if err != nil {
						return nil, err
					}
					return verify.NewClient(faultyBackend{backend, tc.extend, tc.release})
				})
				if err != nil {
					t.Fatal(err)
				}
				time.Sleep(2 * TTL)
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if got := stop(ctx); got.Total != locks || got.Failed != tc.lost {
					t.Errorf("got %+v, want %d lost", got, tc.lost)
				}
			})
		})
	}
}
