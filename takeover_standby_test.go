package dlm_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

// wantOneRun returns the call that ran the tick, and checks that the others skipped it.
func wantOneRun(t *testing.T, calls ...*tickCall) *tickCall {
	t.Helper()
	winner := calls[max(slices.IndexFunc(calls, func(c *tickCall) bool { return c.wait().lock != nil }), 0)]
	winner.wantRun(t)
	for _, c := range calls {
		if c != winner {
			c.wantSkipped(t)
		}
	}
	return winner
}

// With all defaults, three nodes start during an outage. The run lasts several renewals.
func TestTakeoverStartsInAnOutage(t *testing.T) {
	t.Parallel()
	for name, kind := range map[string]drivertest.FaultKind{
		"refused": drivertest.Refuse, "failing": drivertest.Fail, "hanging": drivertest.Hang,
		"responses are lost": drivertest.Swallow, "responses hang": drivertest.HangAfter,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble(t, func(t *testing.T) {
				store := memlock.NewStore()
				var calls []*tickCall
				for range 3 {
					c := open(t, store, nil)
					time.AfterFunc(5*time.Minute, c.Inject(drivertest.Fault{Kind: kind}).Remove)
					calls = append(calls, startTick(t, c.Manager, nil, lasting(2*time.Minute, nil)))
				}
				wantOneRun(t, calls...)
			})
		})
	}
}

// refusingManager fails every acquisition.
type refusingManager struct {
	dlm.OptionsManager
	err error
}

func (m refusingManager) Acquire(context.Context, string, time.Duration, *dlm.AcquireOptions) (*dlm.Lock, error) {
	return nil, m.err
}

func TestTakeoverRetriesNoMistake(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		err   error
		after time.Duration
	}{
		"outage":      {&dlm.Error{Err: errors.New("no leader")}, cutoff},
		"pause":       {&dlm.LockConflictError{Reason: "grants are paused"}, cutoff},
		"password":    {&dlm.Error{Err: &driver.RefusedError{Err: errors.New("wrong password")}}, 0},
		"argument":    {&dlm.Error{Err: dlm.ErrInvalid}, 0},
		"closed":      {&dlm.Error{Err: dlm.ErrClosed}, 0},
		"certificate": {&dlm.Error{Err: &tls.CertificateVerificationError{Err: x509.UnknownAuthorityError{}}}, 0},
		"policy":      {errors.New("forbidden"), 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble(t, func(t *testing.T) {
				began := time.Now()
				call := startTick(t, refusingManager{open(t, memlock.NewStore(), nil).Manager, c.err}, nil, lasting(0, nil)).wait()
				if took := time.Since(began); !errors.Is(call.err, c.err) || took != c.after {
					t.Errorf("Do returned %v after %v, want %v", call.err, took, c.after)
				}
			})
		})
	}
}

// Locks that are no run of the job delay it, whether they come first or follow a runner.
func TestTakeoverBesideOtherLocks(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		opts        dlm.AcquireOptions
		afterRunner bool
		lag         time.Duration
	}{
		"plain":                 {},
		"shared":                {opts: dlm.AcquireOptions{Shared: true}},
		"semaphore":             {opts: dlm.AcquireOptions{Limit: 2}, lag: time.Second},
		"plain after a runner":  {afterRunner: true},
		"shared after a runner": {opts: dlm.AcquireOptions{Shared: true}, afterRunner: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble(t, func(t *testing.T) {
				store, free := memlock.NewStore(), time.Now().Add(2*time.Minute)
				other := open(t, store, nil)
				holdUntil := func(end time.Time) {
					if lock, err := other.Acquire(t.Context(), tickKey, 2*tickWindow, &c.opts); err == nil {
						time.Sleep(time.Until(end))
						_ = lock.Release(t.Context())
					}
				}
				if c.afterRunner {
					runner := open(t, store, nil)
					startTick(t, runner.Manager, nil, lasting(tickWindow, nil))
					defer runner.Sever()()
				}
				go holdUntil(free)
				synctest.Wait()
				a := startTick(t, open(t, store, nil).Manager, nil, lasting(time.Minute, nil))
				b := startTick(t, open(t, store, nil).Manager, nil, lasting(time.Minute, nil))
				time.Sleep(time.Minute)
				if c.opts.Limit == 0 {
					go holdUntil(free.Add(tickWindow)) // the key is never free
				}
				winner := wantOneRun(t, a, b)
				if lag := winner.lock.AcquiredAt.Sub(free); lag < 0 || lag > c.lag {
					t.Errorf("the run began %v after the other lock ended", lag)
				}
				if lag := time.Since(winner.returnedAt); lag > time.Second {
					t.Errorf("the other standby returned %v after the run", lag)
				}
			})
		})
	}
}

// The manager's limits apply to the run, and not to its mark.
func TestTakeoverMarkUnderManagerSettings(t *testing.T) {
	t.Parallel()
	for _, cfg := range []dlm.LockConfig{{MaxHold: 2 * time.Minute}, {RenewInterval: time.Second}, {MaxRetries: -1}} {
		bubble(t, func(t *testing.T) {
			store := memlock.NewStore()
			node := open(t, store, &cfg)
			startTick(t, node.Manager, nil, lasting(time.Minute, nil)).wantRun(t)
			time.Sleep(tickWindow - time.Nanosecond)
			startTick(t, node.Manager, nil, lasting(0, nil)).wantSkipped(t)
			time.Sleep(time.Nanosecond)
			startTick(t, node.Manager, nil, lasting(0, nil)).wantRun(t)
		})
	}
}

// detachingBackend is a store with sessions, whose first requests to detach a lock fail.
type detachingBackend struct {
	driver.Backend
	shortest time.Duration // TTL
	failures int
}

func (b *detachingBackend) Unwrap() driver.Backend { return b.Backend }

func (b *detachingBackend) Properties() driver.Properties {
	props := b.Backend.Properties()
	props.SessionLeases, props.Detach = true, true
	return props
}

func (b *detachingBackend) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	req.TTL = max(req.TTL, b.shortest)
	return b.Backend.Acquire(ctx, req)
}

func (b *detachingBackend) Detach(ctx context.Context, key, owner string, ttl time.Duration) error {
	if b.failures > 0 {
		b.failures--
		return driver.ErrNotApplied
	}
	_, err := b.Acquire(ctx, driver.Request{Key: key, Owner: owner, TTL: ttl, Limit: 1})
	return err
}

// A lock that cannot be marked is released, because its session would keep it for good.
func TestTakeoverOnSessions(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		store   detachingBackend
		want    error
		outcome dlm.Outcome
	}{
		{detachingBackend{failures: 3}, nil, dlm.OutcomeRan},
		{detachingBackend{failures: 1000}, context.DeadlineExceeded, dlm.OutcomeRan},
		{detachingBackend{shortest: tickWindow}, dlm.ErrInvalid, dlm.OutcomeNotRun},
	} {
		bubble(t, func(t *testing.T) {
			node := openVia(t, memlock.NewStore(), nil, func(b driver.Backend) driver.Backend {
				c.store.Backend = b
				return &c.store
			})
			call := startTick(t, node.Manager, nil, lasting(time.Minute, nil)).wait()
			if got := dlm.OutcomeOf(call.err); got != c.outcome {
				t.Errorf("the outcome is %q, want %q: %v", got, c.outcome, call.err)
			}
			cause := call.err
			if request, ok := errors.AsType[*dlm.Error](call.err); ok {
				cause = request
			}
			if held := node.holders(t, tickKey) != nil; !errors.Is(cause, c.want) || held != (c.want == nil) {
				t.Errorf("Do returned %v, want %v; the key is held: %v", call.err, c.want, held)
			}
		})
	}
}
