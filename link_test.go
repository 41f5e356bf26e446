package dlm_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

const (
	ms  = time.Millisecond
	sec = time.Second
	// valid30 is a TTL of 30s minus its drift margin.
	valid30 = 29_699 * ms
)

// link is a client without jitter whose requests reach the store at once, and whose
// responses are slow. That is the worst case for a deadline counted from the response.
type link struct {
	*client
	latency   atomic.Int64
	onRequest atomic.Pointer[func()] // called before a request is sent
}

func openLink(t *testing.T, store *memlock.Store, cfg *dlm.LockConfig, latency time.Duration) *link {
	t.Helper()
	c := &link{}
	c.latency.Store(int64(latency))
	c.client = openVia(t, store, cfg, func(b driver.Backend) driver.Backend {
		multi, _ := driver.As[driver.MultiAcquirer](b)
		downgrader, _ := driver.As[driver.Downgrader](b)
		return drivertest.Intercept(b, drivertest.Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				defer c.roundTrip()()
				return b.Acquire(ctx, req)
			},
			AcquireAll: func(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error) {
				defer c.roundTrip()()
				return multi.AcquireAll(ctx, reqs)
			},
			Extend: func(ctx context.Context, batch []driver.Renewal) {
				defer c.roundTrip()()
				b.Extend(ctx, batch)
			},
			Downgrade: func(ctx context.Context, lease driver.Lease) error {
				defer c.roundTrip()()
				return downgrader.Downgrade(ctx, lease)
			},
			Release: func(ctx context.Context, lease driver.Lease) error {
				defer c.roundTrip()()
				return b.Release(ctx, lease)
			},
		})
	})
	dlm.NoJitter(c.Manager)
	t.Cleanup(func() { c.latency.Store(0); c.onRequest.Store(nil) })
	return c
}

// roundTrip starts a request, and returns a function that waits for the response.
func (c *link) roundTrip() func() {
	if f := c.onRequest.Load(); f != nil {
		(*f)()
	}
	return func() { time.Sleep(time.Duration(c.latency.Load())) }
}

// advance moves virtual time forward, and waits for everything that is then due.
func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// acquireAsync queues for a key, and returns the channel on which the lock arrives.
func acquireAsync(t *testing.T, c *client, key string) <-chan *dlm.Lock {
	locks := make(chan *dlm.Lock, 1)
	go func() {
		l, err := c.AcquireLock(t.Context(), key, time.Minute)
		if err != nil {
			t.Errorf("AcquireLock: %v", err)
			l = new(dlm.Lock)
		}
		locks <- l
	}()
	synctest.Wait()
	return locks
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantErr(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("error is %v, want %v", err, want)
	}
}

// wantAt asserts that got is exactly want after start.
func wantAt(t *testing.T, what string, start, got time.Time, want time.Duration) {
	t.Helper()
	if d := got.Sub(start); d != want {
		t.Errorf("%s is at %v, want %v", what, d, want)
	}
}
