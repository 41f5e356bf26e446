package tokenoffset_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/backend/tokenoffset"
	"github.com/go-dlm/dlm/memlock"
)

const offset = 1_000_000

func TestMain(m *testing.M) { drivertest.Main(m) }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func manager(t *testing.T, store *memlock.Store, offset int64) *dlm.Manager {
	m := must(memlock.NewLockManager(store, nil, &memlock.Options{TokenOffset: offset}))
	t.Cleanup(func() { m.Close(context.Background()) })
	return m
}

// The suite compares the tokens of all results, errors and events with each other.
func TestConformance(t *testing.T) {
	drivertest.RunSynctest(t, func(*testing.T) *drivertest.Harness {
		store := memlock.NewStore()
		return &drivertest.Harness{Open: func(t testing.TB) driver.Backend {
			opts := &memlock.Options{LivenessWindow: drivertest.LivenessWindow(t, time.Second), TokenOffset: offset}
			return must(tokenoffset.Apply(must(memlock.New(store, opts))))
		}}
	})
}

func TestOffsetIsAddedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memlock.NewStore()
		first := must(manager(t, store, 0).TryLock(t.Context(), "a", time.Second))
		applied := must(tokenoffset.Apply(must(memlock.New(store, &memlock.Options{TokenOffset: offset}))))
		m := must(dlm.NewManager(applied, nil))
		defer m.Close(t.Context())
		lock := must(m.TryLock(t.Context(), "b", time.Second))
		time.Sleep(time.Minute)
		if want := first.Token + 1 + offset; lock.Token != want || lock.Err() != nil {
			t.Errorf("after many renewals, the token is %d and the error %v; want %d", lock.Token, lock.Err(), want)
		}
	})
}

func TestInvalidOffset(t *testing.T) {
	for _, bad := range []int64{-1, tokenoffset.Max + 1, 1<<63 - 1} {
		b := must(memlock.New(memlock.NewStore(), &memlock.Options{TokenOffset: bad}))
		if _, err := dlm.NewManager(b, nil); !errors.Is(err, dlm.ErrInvalid) || !strings.Contains(err.Error(), "TokenOffset") {
			t.Errorf("offset %d: %v, want ErrInvalid that names the option", bad, err)
		}
		if _, err := b.Inspect(t.Context(), "k"); !errors.Is(err, driver.ErrClosed) {
			t.Errorf("offset %d: the backend returns %v, want ErrClosed", bad, err)
		}
	}
}

// Without the offset, such a token would be 0, which withdraws or removes any grant.
func TestTokenOfAnotherOffsetChangesNothing(t *testing.T) {
	m := manager(t, memlock.NewStore(), offset)
	lock := must(m.TryLock(t.Context(), "k", time.Hour))
	for _, token := range []int64{1, offset} {
		handle := lock.Handle()
		handle.Token = token
		for _, err := range []error{m.ExtendHandle(t.Context(), handle, time.Hour), m.ReleaseHandle(t.Context(), handle)} {
			if !errors.Is(err, dlm.ErrLost) || !strings.Contains(err.Error(), "token_offset") {
				t.Errorf("token %d: %v, want ErrLost that names token_offset", token, err)
			}
		}
		if removed := must(m.ForceRelease(t.Context(), "k", token)); len(removed) > 0 {
			t.Errorf("token %d: removed %+v", token, removed)
		}
	}
	if err := lock.Release(t.Context()); err != nil {
		t.Error(err)
	}
}

// wrapping reports each loss inside another error.
type wrapping struct{ driver.Backend }

func (b wrapping) Release(ctx context.Context, lease driver.Lease) error {
	return fmt.Errorf("%w: %w", driver.ErrNotApplied, b.Backend.Release(ctx, lease))
}

func TestTokenInWrappedError(t *testing.T) {
	b := must(tokenoffset.Apply(wrapping{must(memlock.New(memlock.NewStore(), &memlock.Options{TokenOffset: offset}))}))
	defer b.Close()
	err := b.Release(t.Context(), driver.Lease{Key: "k", Owner: "o", Token: offset + 7})
	lost, ok := errors.AsType[*driver.LostError](err)
	if !ok || lost.Token != offset+7 || !errors.Is(err, driver.ErrNotApplied) || !strings.Contains(err.Error(), "(token 1000007)") {
		t.Errorf("got %v, with the loss %+v", err, lost)
	}
}

// raised is a store whose tokens are higher, with the largest offset yet to be applied.
type raised struct{ driver.Backend }

func (b raised) Unwrap() driver.Backend { return b.Backend }

func (b raised) Properties() driver.Properties {
	props := b.Backend.Properties()
	props.TokenOffset = tokenoffset.Max
	return props
}

func TestOverflow(t *testing.T) {
	for name, acquire := range map[string]func(context.Context, *dlm.Manager, *dlm.Lock) error{
		"free key": func(ctx context.Context, m *dlm.Manager, _ *dlm.Lock) error {
			_, err := m.TryLock(ctx, "a", time.Hour)
			return err
		},
		"several keys": func(ctx context.Context, m *dlm.Manager, _ *dlm.Lock) error {
			_, err := dlm.TryMulti(ctx, m, []string{"a", "b"}, time.Hour)
			return err
		},
		"hand-over": func(ctx context.Context, m *dlm.Manager, last *dlm.Lock) error {
			time.AfterFunc(time.Second, func() { last.Release(ctx) })
			_, err := m.AcquireLock(ctx, last.Key, time.Hour)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := memlock.NewStore()
				probe := must(manager(t, store, 0).TryLock(t.Context(), "probe", time.Hour))
				probe.Release(t.Context())
				const lastToken = 1<<53 - 1
				opts := &memlock.Options{TokenOffset: lastToken - tokenoffset.Max - probe.Token - 1}
				m := must(dlm.NewManager(raised{must(tokenoffset.Apply(must(memlock.New(store, opts))))}, nil))
				defer m.Close(t.Context())
				last := must(m.TryLock(t.Context(), "last", time.Hour))
				if last.Token != lastToken {
					t.Fatalf("the last token is %d, want %d", last.Token, int64(lastToken))
				}
				err := acquire(t.Context(), m, last)
				if !errors.Is(err, dlm.ErrInvalid) || !strings.Contains(err.Error(), "lower token_offset") {
					t.Errorf("got %v, want ErrInvalid with advice", err)
				}
				last.Release(t.Context())
				if left := must(m.ListLocks(t.Context(), "", "", 0)); len(left) > 0 {
					t.Errorf("left in the store: %+v", left)
				}
			})
		})
	}
}
