package dlm_test

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

var errLeaderFailed = errors.New("the leader's work failed")

// goLead calls Lead in the background, and returns once it leads or waits.
func goLead(ctx context.Context, e *dlm.LeaderElection, fn func(context.Context, int64) error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- e.Lead(ctx, fn) }()
	synctest.Wait()
	return result
}

// workUntilCanceled returns a leader's function that takes stopping to return nil.
func workUntilCanceled(stopping time.Duration) func(context.Context, int64) error {
	return func(ctx context.Context, _ int64) error {
		<-ctx.Done()
		time.Sleep(stopping)
		return nil
	}
}

func mustNotLead(t *testing.T) func(context.Context, int64) error {
	return func(context.Context, int64) error {
		t.Error("the function was called")
		return nil
	}
}

// wantSince checks that exactly want has passed on the virtual clock.
func wantSince(t *testing.T, what string, start time.Time, want time.Duration) {
	t.Helper()
	if got := time.Since(start); got != want {
		t.Errorf("%s after %v, want %v", what, got, want)
	}
}

func TestLeadResignsWhenItsFunctionReturns(t *testing.T) {
	for _, result := range []error{nil, errLeaderFailed} {
		bubble(t, func(t *testing.T) {
			store := memlock.NewStore()
			c := open(t, store, nil)
			a, b := elect(t, c, "a", nil), elect(t, open(t, store, nil), "b", nil)
			start, calls := time.Now(), 0
			first := goLead(t.Context(), a, func(ctx context.Context, term int64) error {
				calls++
				if term != 1 || a.Term() != 1 || dlm.LockFromContext(ctx).Token != 1 {
					t.Errorf("term is %d and Term is %d, want 1", term, a.Term())
				}
				time.Sleep(time.Minute) // four TTLs
				if ctx.Err() != nil {
					t.Errorf("the term ended early: %v", context.Cause(ctx))
				}
				return result
			})
			err := b.Lead(t.Context(), func(_ context.Context, term int64) error {
				wantSince(t, "the successor was elected", start, time.Minute)
				if term != 2 || a.IsLeader() {
					t.Errorf("term is %d, want 2; the predecessor leads: %v", term, a.IsLeader())
				}
				return nil
			})
			if err != nil {
				t.Error(err)
			}
			if err := <-first; !errors.Is(err, result) || errors.Is(err, dlm.ErrLost) || errors.Is(err, context.Canceled) || calls != 1 {
				t.Errorf("Lead returned %v after %d calls, want %v after one", err, calls, result)
			}
			if err := a.Stop(t.Context()); err != nil {
				t.Errorf("Stop after Lead: %v", err)
			}
			c.free(t, "leader")
		})
	}
}

// An orderly end is no error, and the successor waits for the function.
func TestLeadKeepsTheLockWhileItsFunctionStops(t *testing.T) {
	for name, end := range map[string]func(*dlm.LeaderElection, context.Context) error{
		"context":  nil,
		"Stop":     (*dlm.LeaderElection).Stop,
		"StepDown": (*dlm.LeaderElection).StepDown,
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				store := memlock.NewStore()
				a, b := elect(t, open(t, store, nil), "a", nil), elect(t, open(t, store, nil), "b", nil)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				start := time.Now()
				first := goLead(ctx, a, workUntilCanceled(time.Minute))
				second := goLead(t.Context(), b, func(context.Context, int64) error {
					wantSince(t, "the successor was elected", start, time.Minute)
					return nil
				})
				if end == nil {
					cancel()
				} else if err := end(a, t.Context()); err != nil {
					t.Error(err)
				}
				if err := errors.Join(<-first, <-second); err != nil {
					t.Error(err)
				}
				wantSince(t, "Lead returned", start, time.Minute)
			})
		})
	}
}

func TestLeadEndsBeforeElection(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		e := elect(t, c, "a", nil)
		held := c.lock(t, "leader", time.Minute)

		start := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := e.Lead(ctx, mustNotLead(t)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("after a timeout: %v", err)
		}
		wantSince(t, "Lead returned", start, time.Minute)

		result := goLead(t.Context(), e, mustNotLead(t))
		wantInvalid(t, e.Lead(t.Context(), mustNotLead(t)), "already")
		wantInvalid(t, e.Start(t.Context(), nil), "already")
		if err := e.Stop(t.Context()); err != nil {
			t.Error(err)
		}
		if err := <-result; !errors.Is(err, context.Canceled) {
			t.Errorf("after Stop: %v", err)
		}

		result = goLead(t.Context(), e, mustNotLead(t))
		c.Inject(drivertest.Fault{Kind: drivertest.Swallow, Op: drivertest.OpWithdraw, Times: 1})
		if err := e.Stop(t.Context()); !errors.Is(err, dlm.ErrIndeterminate) {
			t.Errorf("Stop without a confirmed withdrawal: %v", err)
		}
		if err := <-result; !errors.Is(err, context.Canceled) || !errors.Is(err, dlm.ErrIndeterminate) {
			t.Errorf("Lead without a confirmed withdrawal: %v", err)
		}

		if err := held.Release(t.Context()); err != nil {
			t.Error(err)
		}
		c.free(t, "leader")
		if err := e.Lead(ctx, mustNotLead(t)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("with an ended context and a free key: %v", err)
		}
		var none context.Context
		wantInvalid(t, e.Lead(none, mustNotLead(t)), "context is nil")
		wantInvalid(t, e.Lead(t.Context(), nil), "function is nil")
	})
}

func TestLeadOutlastsAnOutageBeforeElection(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		time.AfterFunc(time.Minute, c.Sever())
		err := elect(t, c, "a", nil).Lead(t.Context(), func(context.Context, int64) error { return errLeaderFailed })
		if !errors.Is(err, errLeaderFailed) {
			t.Errorf("got %v, want the function's error", err)
		}
	})
}

// The function is canceled one grace period before the deadline. Its nil result
// does not hide that, whether or not the lease outlasts it.
func TestLeadReportsAnUnrenewedLease(t *testing.T) {
	const ttl, grace = 15 * time.Second, 3 * time.Second // the defaults
	for _, stopping := range []time.Duration{0, time.Minute} {
		bubble(t, func(t *testing.T) {
			c := open(t, memlock.NewStore(), nil)
			e := elect(t, c, "a", nil)
			outage := c.Inject(drivertest.Fault{Kind: drivertest.Refuse, Op: drivertest.OpExtend})
			start := time.Now()
			err := e.Lead(t.Context(), workUntilCanceled(stopping))
			wantSince(t, "Lead returned", start, ttl-dlm.DriftMargin(ttl)-grace+stopping)
			if !errors.Is(err, dlm.ErrLost) {
				t.Errorf("got %v, want ErrLost", err)
			}
			if stopping > grace {
				wantLoss(t, err, dlm.ReasonExpired)
			}
			outage.Remove()
			if err := e.Lead(t.Context(), func(context.Context, int64) error { return nil }); err != nil {
				t.Errorf("the next term: %v", err)
			}
		})
	}
}

func TestLeadReportsAForcedRelease(t *testing.T) {
	for name, tt := range map[string]struct{ notified, stopping bool }{
		"while working":        {notified: true},
		"while stopping":       {notified: true, stopping: true},
		"found by the release": {},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := open(t, memlock.NewStore(), nil)
				c.DropEvents(func(driver.Event) bool { return true })
				e := elect(t, c, "a", nil)
				err := e.Lead(t.Context(), func(ctx context.Context, term int64) error {
					if tt.stopping {
						_ = e.StepDown(ctx)
					}
					if _, err := c.ForceRelease(t.Context(), "leader", term); err != nil {
						t.Error(err)
					}
					if tt.notified {
						<-dlm.LockFromContext(ctx).Done() // by the next renewal
					}
					return errLeaderFailed
				})
				wantLoss(t, err, dlm.ReasonGone)
				if !errors.Is(err, errLeaderFailed) {
					t.Errorf("%v lacks the function's error", err)
				}
			})
		})
	}
}

func TestLeadReportsAFailedRelease(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		defer c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpRelease}).Remove()
		start := time.Now()
		err := elect(t, c, "a", nil).Lead(t.Context(), func(context.Context, int64) error { return nil })
		wantSince(t, "Lead returned", start, 5*time.Second)
		if !errors.Is(err, dlm.ErrIndeterminate) || errors.Is(err, dlm.ErrLost) {
			t.Errorf("got %v, want ErrIndeterminate", err)
		}
	})
}

func TestLeadAndClose(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		c := open(t, store, nil)
		a, b := elect(t, c, "a", nil), elect(t, open(t, store, nil), "b", nil)
		start := time.Now()
		leader := goLead(t.Context(), a, workUntilCanceled(2*time.Second))
		waiter := goLead(t.Context(), elect(t, c, "waiter", nil), mustNotLead(t))
		successor := goLead(t.Context(), b, func(context.Context, int64) error {
			wantSince(t, "the successor was elected", start, 2*time.Second)
			return nil
		})
		if err := errors.Join(c.Close(t.Context()), <-successor); err != nil {
			t.Error(err)
		}
		err := <-leader
		wantLoss(t, err, dlm.ReasonClosed)
		if !errors.Is(err, dlm.ErrClosed) {
			t.Errorf("the leader got %v, want ErrClosed", err)
		}
		// A loop that repeats Lead after ErrLost must end here.
		for _, err := range []error{<-waiter, a.Lead(t.Context(), mustNotLead(t))} {
			if !errors.Is(err, dlm.ErrClosed) || errors.Is(err, dlm.ErrLost) || errors.Is(err, context.Canceled) {
				t.Errorf("a candidate got %v, want only ErrClosed", err)
			}
		}
	})
}

func TestLeadResignsOnPanicAndGoexit(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		e := elect(t, c, "a", nil)
		for want, exit := range map[error]func(){errLeaderFailed: func() { panic(errLeaderFailed) }, nil: runtime.Goexit} {
			recovered := make(chan error)
			go func() {
				defer func() {
					err, _ := recover().(error)
					recovered <- err
				}()
				err := e.Lead(t.Context(), func(context.Context, int64) error {
					exit()
					return nil
				})
				t.Errorf("Lead returned %v", err)
			}()
			if got := <-recovered; !errors.Is(got, want) || e.IsLeader() {
				t.Errorf("recovered %v, want %v; still leading: %v", got, want, e.IsLeader())
			}
			c.free(t, "leader")
		}
	})
}
