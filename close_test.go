package dlm_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

// criticalSections are the ways to run a function under the key "k".
var criticalSections = map[string]func(*dlm.Manager, func(context.Context)) error{
	"WithDistributedLock": func(m *dlm.Manager, fn func(context.Context)) error {
		return dlm.WithDistributedLock(context.Background(), m, "k", time.Minute, func(ctx context.Context) error {
			fn(ctx)
			return nil
		})
	},
	"LeaderElection": func(m *dlm.Manager, fn func(context.Context)) error {
		e, err := dlm.NewLeaderElection(m, "k", "node", &dlm.ElectionConfig{TTL: time.Minute})
		if err != nil {
			return err
		}
		return e.Run(context.Background(), &dlm.ElectionCallbacks{OnElected: func(ctx context.Context, _ int64) { fn(ctx) }})
	},
}

func TestCloseKeepsLockOfRunningFunction(t *testing.T) {
	for name, run := range criticalSections {
		for _, c := range []struct{ stopping, closeTakes, successorAfter time.Duration }{
			{2 * time.Second, 2 * time.Second, 2 * time.Second},
			{20 * time.Second, 5 * time.Second, 20 * time.Second},
			{2 * time.Minute, 5 * time.Second, time.Minute},
		} {
			t.Run(name+"/"+c.stopping.String(), func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					store := memlock.NewStore()
					a, b := open(t, store, nil), open(t, store, nil)
					dlm.NoJitter(b.Manager)
					result, successor := make(chan error), make(chan time.Duration)
					go func() {
						result <- run(a.Manager, func(ctx context.Context) {
							<-ctx.Done()
							time.Sleep(c.stopping)
						})
					}()
					synctest.Wait()
					start := time.Now()
					go func() {
						if _, err := b.AcquireLock(t.Context(), "k", time.Minute); err != nil {
							t.Error(err)
						}
						successor <- time.Since(start)
					}()

					err := a.Close(t.Context())
					if took := time.Since(start); took != c.closeTakes {
						t.Errorf("Close took %v, want %v", took, c.closeTakes)
					}
					if (err != nil) != (c.stopping > c.closeTakes) || err != nil && !strings.Contains(err.Error(), `"k"`) {
						t.Errorf("Close: %v, want an error naming the key only if the function outlasts it", err)
					}
					if got := (<-successor); got != c.successorAfter {
						t.Errorf("the successor held after %v, want %v", got, c.successorAfter)
					}
					if err := <-result; !errors.Is(err, dlm.ErrClosed) {
						t.Errorf("result: %v, want ErrClosed", err)
					}
				})
			})
		}
	}
}

func TestCloseInsideFunction(t *testing.T) {
	for name, run := range criticalSections {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				store := memlock.NewStore()
				a, b := open(t, store, nil), open(t, store, nil)
				start := time.Now()
				err := run(a.Manager, func(ctx context.Context) {
					if err := a.Close(ctx); err != nil || time.Since(start) != 0 {
						t.Errorf("Close: %v after %v", err, time.Since(start))
					}
					synctest.Wait()
					if len(b.holders(t, "k")) != 1 {
						t.Error("the lock was released while its function ran")
					}
				})
				if !errors.Is(err, dlm.ErrClosed) {
					t.Errorf("result: %v, want ErrClosed", err)
				}
				b.lock(t, "k", time.Minute)
			})
		})
	}
}

func TestCloseWithCanceledContextIsBounded(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		a, b := open(t, store, nil), open(t, store, nil)
		a.lock(t, "hangs", time.Minute)
		a.lock(t, "k", time.Minute)
		a.Inject(drivertest.Fault{Kind: drivertest.Hang, Key: "hangs"})
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		start := time.Now()
		if err := a.Close(ctx); err == nil || time.Since(start) != time.Second {
			t.Errorf("Close: %v after %v, want an error after 1s", err, time.Since(start))
		}
		b.lock(t, "k", time.Minute)
	})
}

// The store's session is shorter than the TTL, and lasts until the backend closes.
func TestCloseKeepsSessionOfRunningFunction(t *testing.T) {
	for _, c := range []struct {
		name           string
		autoRenew      dlm.Toggle
		runs, wantKept time.Duration
	}{
		{"function returns", dlm.On, 2 * time.Minute, 2 * time.Minute},
		{"TTL ends", dlm.On, time.Hour, 5 * time.Minute},
		{"TTL ends without auto-renewal", dlm.Off, time.Hour, 5 * time.Minute},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				start, freed := time.Now(), make(chan time.Duration, 2)
				m := openVia(t, memlock.NewStore(), &dlm.LockConfig{AutoRenew: c.autoRenew}, func(b driver.Backend) driver.Backend {
					return drivertest.Intercept(shortSessions(b), drivertest.Hooks{
						Release: func(context.Context, driver.Lease) error { freed <- time.Since(start); return nil },
						Close:   func() error { freed <- time.Since(start); return b.Close() },
					})
				})
				err := dlm.WithDistributedLock(t.Context(), m.Manager, "k", 5*time.Minute, func(ctx context.Context) error {
					defer time.Sleep(c.runs)
					return m.Close(ctx)
				})
				if !errors.Is(err, dlm.ErrClosed) {
					t.Errorf("WithDistributedLock: %v, want ErrClosed", err)
				}
				if got := <-freed; got != c.wantKept {
					t.Errorf("the lock was kept for %v, want %v", got, c.wantKept)
				}
			})
		})
	}
}

func TestCloseReturnsWithContextWhileBackendCloses(t *testing.T) {
	bubble(t, func(t *testing.T) {
		closed := make(chan struct{})
		m := openVia(t, memlock.NewStore(), nil, func(b driver.Backend) driver.Backend {
			return drivertest.Intercept(b, drivertest.Hooks{Close: func() error {
				defer close(closed)
				time.Sleep(time.Second)
				return b.Close()
			}})
		})
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		start := time.Now()
		if err := m.Close(ctx); !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != 200*time.Millisecond {
			t.Errorf("Close: %v after %v, want DeadlineExceeded after 200ms", err, time.Since(start))
		}
		<-closed
	})
}

func TestCloseRepeatsReleaseOnBrokenConnection(t *testing.T) {
	for _, kind := range []drivertest.FaultKind{drivertest.Refuse, drivertest.Fail, drivertest.Swallow} {
		bubble(t, func(t *testing.T) {
			store := memlock.NewStore()
			a, b := open(t, store, nil), open(t, store, nil)
			a.lock(t, "k", time.Minute)
			a.Inject(drivertest.Fault{Kind: kind, Op: drivertest.OpRelease, Times: 1})
			if err := a.Close(t.Context()); err != nil {
				t.Errorf("fault %d: Close: %v", kind, err)
			}
			b.lock(t, "k", time.Minute)
		})
	}
}
