package dlm_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

var abc = []string{"a", "b", "c"}

// together takes keys with one call to the store, and fails the test if that is not
// possible.
func (c *client) together(t *testing.T, ctx context.Context, ttl time.Duration, keys ...string) *dlm.MultiLock {
	t.Helper()
	calls, steps := c.AllCalls(), c.Calls(drivertest.OpAcquireAll)
	l, err := dlm.TryMulti(ctx, c.Manager, keys, ttl)
	if err != nil {
		t.Fatal(err)
	}
	if n, m := c.AllCalls()-calls, c.Calls(drivertest.OpAcquireAll)-steps; n != 1 || m != 1 {
		t.Errorf("%d calls for %d keys, %d of them for all", n, len(keys), m)
	}
	return l
}

func TestMultiInOneStep(t *testing.T) {
	bubble(t, func(t *testing.T) {
		for _, renew := range []dlm.Toggle{dlm.On, dlm.Off} {
			store := memlock.NewStore()
			c, other := open(t, store, &dlm.LockConfig{AutoRenew: renew, Label: "me"}), open(t, store, nil)
			const ttl = 10 * time.Second
			l := c.together(t, t.Context(), ttl, "c", "a", "b")
			if keys := l.Keys(); !slices.Equal(keys, abc) {
				t.Errorf("keys %q", keys)
			}
			if left := time.Until(l.Deadline()); left != ttl-dlm.DriftMargin(ttl) {
				t.Errorf("%v are left", left)
			}
			for i, e := range c.events.of(dlm.EventAcquired) {
				if e.Key != abc[i] || e.Token != l.Token(e.Key) || e.Value[:3] != "me/" || e.Mode != dlm.Exclusive {
					t.Errorf("event %d is %+v", i, e)
				}
			}
			for _, key := range abc {
				if tokens := other.holders(t, key); !slices.Equal(tokens, []int64{l.Token(key)}) {
					t.Errorf("%q is held with %v", key, tokens)
				}
			}
			time.Sleep(3 * ttl)
			if renew == dlm.Off {
				wantLoss(t, l.Err(), dlm.ReasonExpired)
				continue
			}
			if err := l.Err(); err != nil {
				t.Error(err)
			}
			if err := l.Release(t.Context()); err != nil {
				t.Error(err)
			}
			other.free(t, abc...)
			// One key is asked for as ever.
			calls := c.Calls(drivertest.OpAcquireAll)
			c.multi(t, ttl, "a").Release(t.Context())
			if one, err := dlm.TryMulti(t.Context(), c.Manager, []string{"a", "a"}, ttl); err != nil {
				t.Error(err)
			} else if err := one.Release(t.Context()); err != nil {
				t.Error(err)
			}
			if n := c.Calls(drivertest.OpAcquireAll) - calls; n != 0 {
				t.Errorf("%d calls for several keys, for one", n)
			}
		}
	})
}

func TestMultiInOneStepMaxHold(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), &dlm.LockConfig{MaxHold: time.Minute})
		l := c.together(t, t.Context(), 10*time.Second, abc...)
		time.Sleep(time.Minute)
		wantLoss(t, l.Err(), dlm.ReasonMaxHold)
		if err := l.Release(t.Context()); !errors.Is(err, dlm.ErrLost) {
			t.Error(err)
		}
	})
}

func TestMultiInOneStepRefused(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		c, other := open(t, store, nil), open(t, store, nil)
		held := other.lock(t, "b", time.Minute)
		l, err := dlm.TryMulti(t.Context(), c.Manager, abc, time.Minute)
		conflict, ok := errors.AsType[*dlm.LockConflictError](err)
		if !ok || conflict.Key != "b" || conflict.Holder != held.Value || conflict.Remaining <= 0 {
			t.Errorf("%v, %v", l, err)
		}
		if e, ok := errors.AsType[*dlm.Error](err); !ok || e.Op != "try" || e.Key != "b" {
			t.Errorf("the error is %#v", e)
		}
		failed := c.events.of(dlm.EventAcquireFailed)
		if len(failed) != 1 || failed[0].Key != "b" || !errors.Is(failed[0].Err, dlm.ErrHeld) || len(c.events.of(dlm.EventAcquired)) != 0 {
			t.Errorf("events: %+v", failed)
		}
		if n := c.AllCalls(); n != 1 {
			t.Errorf("%d calls", n)
		}
		// To wait, the keys are taken one by one.
		var wg sync.WaitGroup
		wg.Go(func() {
			l, err := dlm.AcquireMulti(t.Context(), c.Manager, abc, time.Minute)
			if err != nil {
				t.Error(err)
				return
			}
			if err := l.Release(t.Context()); err != nil {
				t.Error(err)
			}
		})
		synctest.Wait()
		if waits := c.events.of(dlm.EventWaiting); len(waits) != 1 || waits[0].Key != "b" || len(other.holders(t, "a")) != 1 {
			t.Errorf("waits: %+v", waits)
		}
		if err := held.Release(t.Context()); err != nil {
			t.Error(err)
		}
		wg.Wait()
		if n := len(c.events.of(dlm.EventAcquireFailed)); n != 1 {
			t.Errorf("%d failed acquisitions are told of", n)
		}
		other.free(t, abc...)
	})
}

// A wrapper sees each key, and a store that refuses is asked one by one.
func TestMultiOneByOne(t *testing.T) {
	store := memlock.NewStore()
	c := open(t, store, nil)
	if err := c.multi(t, time.Minute, abc...).Release(t.Context()); err != nil { // through the client, which is none of ours
		t.Error(err)
	}
	if n, m := c.Calls(drivertest.OpAcquireAll), c.Calls(drivertest.OpAcquire); n != 0 || m != 3 {
		t.Errorf("%d calls for all, %d for one", n, m)
	}
	for name, change := range map[string]func(driver.Backend) driver.Backend{
		"not there": func(b driver.Backend) driver.Backend {
			return drivertest.Hide(b, drivertest.Hidden{MultiAcquirer: true})
		},
		"not told of": func(b driver.Backend) driver.Backend {
			p := b.Properties()
			p.MultiAcquire = false
			return drivertest.Intercept(b, drivertest.Hooks{
				Properties: func() driver.Properties { return p },
				AcquireAll: func(context.Context, []driver.Request) ([]driver.Lease, error) { panic("called") },
			})
		},
		"not for these": func(b driver.Backend) driver.Backend {
			return drivertest.Intercept(b, drivertest.Hooks{
				AcquireAll: func(context.Context, []driver.Request) ([]driver.Lease, error) { return nil, errors.ErrUnsupported },
			})
		},
		"invalid": func(b driver.Backend) driver.Backend {
			return drivertest.Intercept(b, drivertest.Hooks{
				AcquireAll: func(context.Context, []driver.Request) ([]driver.Lease, error) { return nil, driver.ErrInvalid },
			})
		},
	} {
		b, err := memlock.New(memlock.NewStore(), nil)
		if err != nil {
			t.Fatal(err)
		}
		m, err := dlm.NewManager(change(b), nil)
		if err != nil {
			t.Fatal(err)
		}
		for _, acquire := range []func(context.Context, dlm.LockManager, []string, time.Duration) (*dlm.MultiLock, error){
			dlm.AcquireMulti, dlm.TryMulti,
		} {
			l, err := acquire(dlm.WithOwner(t.Context(), "o"), m, abc, time.Minute)
			if err != nil {
				t.Fatal(name, err)
			}
			if err := l.Release(t.Context()); err != nil {
				t.Error(name, err)
			}
		}
		if err := m.Close(t.Context()); err != nil || !dlm.Idle(m) {
			t.Error(name, err)
		}
	}
}

func TestMultiInOneStepOfAnOwner(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		owner := dlm.WithOwner(t.Context(), "o")
		const ttl = time.Minute
		outer := c.together(t, owner, ttl, abc...)
		inner, err := c.TryLock(owner, "b", ttl)
		if err != nil || inner.Token != outer.Token("b") {
			t.Fatal(inner, err)
		}
		// Who has one of them already takes them one by one.
		second, err := dlm.TryMulti(owner, c.Manager, []string{"c", "d"}, ttl)
		if err != nil || second.Token("c") != outer.Token("c") {
			t.Fatal(second, err)
		}
		if n := c.Calls(drivertest.OpAcquireAll); n != 1 {
			t.Errorf("%d calls for all", n)
		}
		for _, l := range []interface{ Release(context.Context) error }{outer, inner, second} {
			if err := l.Release(t.Context()); err != nil {
				t.Error(err)
			}
		}
		c.free(t, "a", "b", "c", "d")

		// One that comes meanwhile waits for the outcome, whatever it is.
		for _, kind := range []drivertest.FaultKind{drivertest.HangAfter, drivertest.Fail} {
			fault := c.Inject(drivertest.Fault{Kind: kind, Op: drivertest.OpAcquireAll})
			ctx, cancel := context.WithTimeout(owner, time.Second)
			var wg sync.WaitGroup
			var multi *dlm.MultiLock
			wg.Go(func() { multi, _ = dlm.TryMulti(ctx, c.Manager, abc, ttl) })
			<-fault.Hit()
			synctest.Wait()
			if l, err := c.TryLock(owner, "b", ttl); !errors.Is(err, dlm.ErrHeld) {
				t.Errorf("a try meanwhile: %v, %v", l, err)
			}
			var single *dlm.Lock
			wg.Go(func() {
				var err error
				if single, err = c.AcquireLock(owner, "b", ttl); err != nil {
					t.Error(err)
				}
			})
			synctest.Wait()
			if kind == drivertest.HangAfter {
				fault.Remove()
			}
			wg.Wait()
			fault.Remove()
			cancel()
			if (multi != nil) != (kind == drivertest.HangAfter) || multi != nil && single.Token != multi.Token("b") {
				t.Errorf("got %v and %v", multi, single)
			}
			if multi != nil {
				if err := multi.Release(t.Context()); err != nil {
					t.Error(err)
				}
			}
			if err := single.Release(t.Context()); err != nil {
				t.Error(err)
			}
			c.free(t, abc...)
		}
	})
}

// An observer that is told of the keys may use them for the same owner.
func TestMultiInOneStepObserved(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var c *client
		owner := dlm.WithOwner(t.Context(), "o")
		entered := 0
		c = open(t, memlock.NewStore(), &dlm.LockConfig{Observer: observerFunc(func(e dlm.Event) {
			if e.Kind != dlm.EventAcquired || entered > 0 {
				return
			}
			entered++
			l, err := c.TryLock(owner, "b", time.Minute)
			if err != nil {
				t.Error(err)
				return
			}
			if err := l.Release(t.Context()); err != nil {
				t.Error(err)
			}
		})})
		if err := c.together(t, owner, time.Minute, abc...).Release(t.Context()); err != nil || entered == 0 {
			t.Error(entered, err)
		}
	})
}

func TestMultiInOneStepFails(t *testing.T) {
	for _, tt := range []struct {
		name string
		kind drivertest.FaultKind
		ctx  time.Duration // zero means as long as it takes
		want error
		left bool // nor can be withdrawn
	}{
		{"never sent, until the context ends", drivertest.Refuse, time.Second, context.DeadlineExceeded, false},
		{"never answered, until the context ends", drivertest.Swallow, time.Second, context.DeadlineExceeded, false},
		{"hung, until the context ends", drivertest.HangAfter, time.Second, context.DeadlineExceeded, false},
		{"too often", drivertest.Swallow, 0, drivertest.ErrFault, false},
		{"and nothing can be withdrawn", drivertest.Swallow, time.Second, dlm.ErrIndeterminate, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				store := memlock.NewStore()
				c, other := open(t, store, nil), open(t, store, nil)
				fault := c.Inject(drivertest.Fault{Kind: tt.kind, Op: drivertest.OpAcquireAll})
				var stuck *drivertest.Injected
				if tt.left {
					stuck = c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpWithdraw})
				}
				ctx := t.Context()
				if tt.ctx > 0 {
					var cancel context.CancelFunc
					ctx, cancel = context.WithTimeout(ctx, tt.ctx)
					defer cancel()
				}
				began := time.Now()
				l, err := dlm.AcquireMulti(ctx, c.Manager, abc, time.Minute)
				if l != nil || !errors.Is(err, tt.want) || errors.Is(err, dlm.ErrIndeterminate) != tt.left {
					t.Errorf("%v, %v", l, err)
				}
				switch {
				case tt.left:
					wantSince(t, "it gave up the withdrawal", began, tt.ctx+500*time.Millisecond)
				case tt.ctx > 0:
					wantSince(t, "it returned", began, tt.ctx)
				}
				if failed := c.events.of(dlm.EventAcquireFailed); len(failed) != 1 {
					t.Errorf("events: %+v", failed)
				}
				if n := c.Calls(drivertest.OpWithdraw); n != 3 && !tt.left && tt.kind != drivertest.Refuse {
					t.Errorf("%d withdrawals", n)
				}
				fault.Remove()
				if tt.left {
					stuck.Remove()
					time.Sleep(10 * time.Second)
				}
				other.free(t, abc...)
			})
		})
	}
}

// A refusal after a call that went unanswered: what that may have got is given back.
func TestMultiInOneStepRefusedLater(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		c, other := open(t, store, nil), open(t, store, nil)
		for _, acquire := range []func(context.Context, dlm.LockManager, []string, time.Duration) (*dlm.MultiLock, error){
			dlm.TryMulti, dlm.AcquireMulti,
		} {
			fault := c.Inject(drivertest.Fault{Kind: drivertest.HangAfter, Op: drivertest.OpAcquireAll, Times: 1})
			var wg sync.WaitGroup
			wg.Go(func() {
				l, err := acquire(t.Context(), c.Manager, abc, time.Second)
				if err == nil {
					err = l.Release(t.Context())
				}
				if err != nil && !errors.Is(err, dlm.ErrHeld) {
					t.Error(err)
				}
			})
			<-fault.Hit()
			synctest.Wait() // until the store has run the request
			if _, err := other.ForceRelease(t.Context(), "b", 0); err != nil {
				t.Error(err)
			}
			held := other.lock(t, "b", time.Minute)
			time.Sleep(30 * time.Second) // the call has timed out, and been repeated
			if err := held.Release(t.Context()); err != nil {
				t.Error(err)
			}
			wg.Wait()
			other.free(t, abc...)
		}
	})
}

// An answer that comes after the leases have run out is none.
func TestMultiInOneStepLate(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		fault := c.Inject(drivertest.Fault{Kind: drivertest.HangAfter, Op: drivertest.OpAcquireAll, Times: 1})
		time.AfterFunc(2*time.Second, fault.Remove)
		l, err := dlm.TryMulti(t.Context(), c.Manager, abc, time.Second)
		if err != nil {
			t.Fatal(err)
		}
		if left := time.Until(l.Deadline()); left != time.Second-dlm.DriftMargin(time.Second) || c.Calls(drivertest.OpAcquireAll) != 2 {
			t.Errorf("%v are left after %d calls", left, c.Calls(drivertest.OpAcquireAll))
		}
		if err := l.Release(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

func TestMultiInOneStepWhileClosing(t *testing.T) {
	for _, kind := range []drivertest.FaultKind{drivertest.Hang, drivertest.HangAfter} {
		bubble(t, func(t *testing.T) {
			store := memlock.NewStore()
			c, other := open(t, store, nil), open(t, store, nil)
			fault := c.Inject(drivertest.Fault{Kind: kind, Op: drivertest.OpAcquireAll})
			var wg sync.WaitGroup
			wg.Go(func() {
				l, err := dlm.AcquireMulti(dlm.WithOwner(t.Context(), "o"), c.Manager, abc, time.Minute)
				if !errors.Is(err, dlm.ErrClosed) {
					t.Errorf("%v, %v", l, err)
				}
			})
			<-fault.Hit()
			synctest.Wait()
			if err := c.Close(t.Context()); err != nil {
				t.Errorf("Close: %v", err)
			}
			wg.Wait()
			other.free(t, abc...)
		})
	}
}

// The answer comes just as the manager closes: whoever is faster, nothing is left.
func TestMultiInOneStepRacesClose(t *testing.T) { bubble(t, testMultiInOneStepRacesClose) }

func testMultiInOneStepRacesClose(t *testing.T) {
	for range 100 {
		store := memlock.NewStore()
		c, other := open(t, store, nil), open(t, store, nil)
		var wg sync.WaitGroup
		wg.Go(func() {
			l, err := dlm.AcquireMulti(t.Context(), c.Manager, abc, time.Minute)
			if err != nil && !errors.Is(err, dlm.ErrClosed) && !errors.Is(err, dlm.ErrLost) {
				t.Errorf("%v, %v", l, err)
			}
		})
		if err := c.Close(t.Context()); err != nil {
			t.Errorf("Close: %v", err)
		}
		wg.Wait()
		other.free(t, abc...)
	}
}

// What the one step may have left is not forgotten when the keys are then taken one by
// one.
func TestMultiInOneStepLeftovers(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		c, other := open(t, store, nil), open(t, store, nil)
		held := other.lock(t, "z", time.Hour)
		// The first attempt is carried out, and not answered.
		fault := c.Inject(drivertest.Fault{Kind: drivertest.HangAfter, Op: drivertest.OpAcquireAll, Times: 1})
		if err := held.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		stuck := c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpWithdraw, Times: 4})
		ctx, cancel := context.WithTimeout(t.Context(), 5700*time.Millisecond)
		defer cancel()
		var wg sync.WaitGroup
		wg.Go(func() {
			_, err := dlm.AcquireMulti(ctx, c.Manager, []string{"a", "z"}, time.Hour)
			if n := len(other.holders(t, "a")); n > 0 && !errors.Is(err, dlm.ErrIndeterminate) {
				t.Errorf("%d holders are left, and the error does not say so: %v", n, err)
			}
		})
		<-fault.Hit()
		synctest.Wait() // until the store has run the request
		if _, err := other.ForceRelease(t.Context(), "z", 0); err != nil {
			t.Error(err)
		}
		held = other.lock(t, "z", time.Hour)
		wg.Wait()
		stuck.Remove()
		if err := held.Release(t.Context()); err != nil {
			t.Error(err)
		}
	})
}
