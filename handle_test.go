package dlm_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

func wantHandleErr(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("got %v, want %v", err, want)
	}
}

// wantFreeAfter asserts that key k is held for d more, and no longer.
func wantFreeAfter(t *testing.T, c *client, d time.Duration) {
	t.Helper()
	advance(d - 1)
	before := c.holders(t, "k")
	advance(1)
	if after := c.holders(t, "k"); len(before) != 1 || len(after) != 0 {
		t.Fatalf("holders just before and after %v: %v and %v", d, before, after)
	}
}

func TestHandleOutlivesManager(t *testing.T) {
	bubble(t, func(t *testing.T) {
		ctx, store := t.Context(), memlock.NewStore()
		a, b := open(t, store, nil), open(t, store, nil)
		lock := a.lock(t, "k", time.Minute)
		detached, err := a.Detach(ctx, lock)
		wantHandleErr(t, errors.Join(err, lock.Release(ctx), a.Close(ctx)), nil)
		wantHandleErr(t, lock.Err(), dlm.ErrReleased)
		h, err := dlm.ParseHandle(detached.String() + "\r\n")
		wantHandleErr(t, errors.Join(err, b.ExtendHandle(ctx, h, time.Hour)), nil)
		wantFreeAfter(t, b, time.Hour)

		next, err := b.Detach(ctx, b.lock(t, "k", time.Minute))
		wantHandleErr(t, err, nil)
		wantHandleErr(t, b.ExtendHandle(ctx, h, time.Hour), dlm.ErrLost)
		wantHandleErr(t, b.ReleaseHandle(ctx, h), dlm.ErrLost)
		wantHandleErr(t, b.ReleaseHandle(ctx, next), nil)
		b.lock(t, "k", time.Minute)
	})
}

func TestParseHandleRejectsTruncation(t *testing.T) {
	text := dlm.Handle{Key: "k", Value: "v", Token: 12}.String()
	for i := range text {
		_, err := dlm.ParseHandle(text[:i])
		wantHandleErr(t, err, dlm.ErrInvalid)
	}
	_, err := dlm.ParseHandle(dlm.Handle{Key: "k", Value: "v"}.String()) // token 0 would match any grant of the owner
	wantHandleErr(t, err, dlm.ErrInvalid)
}

func TestReleaseAfterIsExact(t *testing.T) {
	for _, d := range []time.Duration{time.Second, 50 * time.Second, time.Minute, time.Hour} {
		for _, opts := range []*dlm.AcquireOptions{nil, {Shared: true}, {Limit: 2}} {
			bubble(t, func(t *testing.T) {
				store := memlock.NewStore()
				a := open(t, store, nil)
				lock, err := a.Acquire(t.Context(), "k", time.Minute, opts)
				wantHandleErr(t, errors.Join(err, a.ReleaseAfter(lock.Context(t.Context()), lock, d), a.Close(t.Context())), nil)
				wantFreeAfter(t, open(t, store, nil), d)
			})
		}
	}
}

func TestReleaseAfterDoesNotAdmitWaiterEarly(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		lock := c.lock(t, "k", time.Minute)
		granted := make(chan error)
		go func() {
			_, err := c.AcquireLock(t.Context(), "k", time.Minute)
			granted <- err
		}()
		synctest.Wait()
		wantHandleErr(t, c.ReleaseAfter(t.Context(), lock, time.Second), errors.ErrUnsupported)
		if info, err := c.GetLock(t.Context(), "k"); err != nil || len(info.Waiters) != 1 || info.Holders[0].Token != lock.Token {
			t.Errorf("got %+v, %v", info, err)
		}
		wantHandleErr(t, errors.Join(lock.Err(), lock.Release(t.Context()), <-granted), nil)
	})
}

// failAfterRelease fails a number of Acquire calls after the first Release.
type failAfterRelease struct {
	driver.Backend
	released bool
	failures int
}

func (b *failAfterRelease) Release(ctx context.Context, lease driver.Lease) error {
	b.released = true
	return b.Backend.Release(ctx, lease)
}

func (b *failAfterRelease) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	if b.released && b.failures > 0 {
		b.failures--
		return driver.Lease{}, driver.ErrNotApplied
	}
	return b.Backend.Acquire(ctx, req)
}

func (b *failAfterRelease) Unwrap() driver.Backend { return b.Backend }

func TestReleaseAfterKeepsUnconfirmedHold(t *testing.T) {
	for failures, want := range map[int]error{1: nil, 100: dlm.ErrNotApplied} {
		bubble(t, func(t *testing.T) {
			c := openVia(t, memlock.NewStore(), &dlm.LockConfig{RetryInterval: time.Millisecond}, func(b driver.Backend) driver.Backend {
				return &failAfterRelease{Backend: b, failures: failures}
			})
			wantHandleErr(t, c.ReleaseAfter(t.Context(), c.lock(t, "k", time.Minute), 30*time.Second), want)
			if len(c.holders(t, "k")) != 1 {
				t.Errorf("the key is free after %d failures", failures)
			}
		})
	}
}

func TestDetachRefusals(t *testing.T) {
	bubble(t, func(t *testing.T) {
		session := openVia(t, memlock.NewStore(), nil, func(b driver.Backend) driver.Backend {
			props := b.Properties()
			props.SessionLeases = true
			return drivertest.Intercept(b, drivertest.Hooks{Properties: func() driver.Properties { return props }})
		})
		bounded := open(t, memlock.NewStore(), &dlm.LockConfig{MaxHold: time.Hour})
		for c, want := range map[*client]error{session: errors.ErrUnsupported, bounded: dlm.ErrInvalid} {
			lock := c.lock(t, "k", time.Minute)
			_, err := c.Detach(t.Context(), lock)
			wantHandleErr(t, err, want)
			wantHandleErr(t, c.ReleaseAfter(t.Context(), lock, time.Second), want)
			wantHandleErr(t, lock.Err(), nil)
		}
	})
}
