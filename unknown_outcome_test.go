package dlm_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

// Every call must draw the same conclusion from a backend's error.
func TestCallsAgreeOnUnknownOutcomes(t *testing.T) {
	calls := map[string]func(context.Context, *dlm.Manager, *dlm.Lock) error{
		"Extend":  func(ctx context.Context, _ *dlm.Manager, l *dlm.Lock) error { return l.Extend(ctx, time.Hour) },
		"Release": func(ctx context.Context, _ *dlm.Manager, l *dlm.Lock) error { return l.Release(ctx) },
		"ExtendHandle": func(ctx context.Context, m *dlm.Manager, l *dlm.Lock) error {
			return m.ExtendHandle(ctx, l.Handle(), time.Hour)
		},
		"ReleaseHandle": func(ctx context.Context, m *dlm.Manager, l *dlm.Lock) error { return m.ReleaseHandle(ctx, l.Handle()) },
	}
	for _, c := range []struct {
		err     error
		unknown bool
	}{
		{errors.New("connection reset"), true},
		{driver.ErrClosed, true},
		{fmt.Errorf("%w: %w", driver.ErrNotApplied, driver.ErrClosed), false},
		{driver.ErrNotApplied, false},
		{driver.ErrInvalid, false},
		{errors.ErrUnsupported, false},
		{errStalePassword, false},
	} {
		for name, call := range calls {
			synctest.Test(t, func(t *testing.T) {
				store, err := memlock.New(memlock.NewStore(), nil)
				if err != nil {
					t.Fatal(err)
				}
				m, err := dlm.NewManager(drivertest.Intercept(store, drivertest.Hooks{
					Extend:  func(_ context.Context, batch []driver.Renewal) { batch[0].Err = c.err },
					Release: func(context.Context, driver.Lease) error { return c.err },
				}), nil)
				if err != nil {
					t.Fatal(err)
				}
				defer m.Close(t.Context())
				lock, err := m.TryLock(t.Context(), "k", time.Hour)
				if err != nil {
					t.Fatal(err)
				}
				if err := call(t.Context(), m, lock); !errors.Is(err, c.err) || errors.Is(err, dlm.ErrIndeterminate) != c.unknown {
					t.Errorf("%s after %q: %v; want ErrIndeterminate: %t", name, c.err, err, c.unknown)
				}
			})
		}
	}
}
