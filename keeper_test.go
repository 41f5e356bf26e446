package dlm_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/memlock"
)

func TestRenewalOutlivesTTL(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		c, other := open(t, store, nil), open(t, store, nil)
		dlm.NoJitter(c.Manager)
		start, l := time.Now(), c.lock(t, "k", 30*time.Second)
		for range 20 {
			advance(15 * time.Second)
			if err := l.Err(); err != nil {
				t.Fatal(err)
			}
			wantAt(t, "the deadline", start, l.Deadline(), time.Since(start).Truncate(10*sec)+valid30)
			if _, err := other.TryLock(t.Context(), "k", time.Second); !errors.Is(err, dlm.ErrHeld) {
				t.Fatalf("TryLock of another: %v, want ErrHeld", err)
			}
		}
		info, err := other.GetLock(t.Context(), "k")
		if err != nil || len(info.Holders) != 1 || info.Holders[0].Owner != l.Value || info.Holders[0].Token != l.Token {
			t.Errorf("GetLock: %+v, %v; want the value %s and token %d", info, err, l.Value, l.Token)
		}
		if got := c.Calls(drivertest.OpExtend); got != 30 {
			t.Errorf("%d renewals in 300s with a TTL of 30s, want 30", got)
		}
		if err := l.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		calls := c.Calls(drivertest.OpExtend)
		time.Sleep(time.Minute)
		if c.Calls(drivertest.OpExtend) != calls {
			t.Error("renewals went on after the release")
		}
	})
}

// A loss is told at the deadline by a local timer, though every call hangs.
func TestLossAtDeadline(t *testing.T) {
	for _, tt := range []struct {
		name  string
		fault drivertest.Fault
	}{
		{"hanging", drivertest.Fault{Kind: drivertest.Hang}},
		{"failing", drivertest.Fault{Kind: drivertest.Fail}},
		{"refusing", drivertest.Fault{Kind: drivertest.Refuse}},
		{"answers lost", drivertest.Fault{Kind: drivertest.HangAfter}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				store := memlock.NewStore()
				c, other := open(t, store, nil), open(t, store, nil)
				start := time.Now()
				l := c.lock(t, "k", 30*time.Second)
				ctx := l.Context(t.Context())
				fault := c.Inject(tt.fault)
				<-l.Done()
				if got, want := time.Since(start), 30*time.Second-dlm.DriftMargin(30*time.Second); got != want {
					t.Errorf("lost after %v, want %v", got, want)
				}
				wantLoss(t, l.Err(), dlm.ReasonExpired)
				if ctx.Err() == nil {
					t.Error("the lock's context goes on")
				}
				wantLoss(t, context.Cause(ctx), dlm.ReasonExpired)
				if !errors.Is(l.Err(), drivertest.ErrFault) && tt.fault.Kind != drivertest.HangAfter {
					t.Errorf("the loss %v does not say what went wrong", l.Err())
				}
				wantLoss(t, l.Release(t.Context()), dlm.ReasonExpired)
				wantLoss(t, l.Extend(t.Context(), time.Minute), dlm.ReasonExpired)
				fault.Remove()

				next, err := other.AcquireLock(t.Context(), "k", 30*time.Second)
				if err != nil {
					t.Fatal(err)
				}
				if next.Token <= l.Token || next.Value == l.Value {
					t.Errorf("the next lock is %v after %v", next, l)
				}
				wantLoss(t, l.Err(), dlm.ReasonExpired)
			})
		})
	}
}

// A fault that is shorter than the TTL costs nothing but retries.
func TestTransientFaults(t *testing.T) {
	for _, tt := range []struct {
		name  string
		fault time.Duration
		lost  bool
	}{
		{"one call", 0, false},
		{"2s", 2 * time.Second, false},
		{"8s", 8 * time.Second, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := open(t, memlock.NewStore(), nil)
				l := c.lock(t, "k", 6*time.Second)
				fault := c.Inject(drivertest.Fault{Kind: drivertest.Fail, Op: drivertest.OpExtend})
				<-fault.Hit()
				time.Sleep(tt.fault)
				fault.Remove()
				healed := time.Now()
				if tt.lost {
					wantLoss(t, l.Err(), dlm.ReasonExpired)
					if n := c.Calls(drivertest.OpExtend); n < 10 || n > 100 {
						t.Errorf("%d attempts in the 4s before the deadline, want more of them the closer it is", n)
					}
					return
				}
				for n := c.Calls(drivertest.OpExtend); c.Calls(drivertest.OpExtend) == n; {
					time.Sleep(time.Millisecond)
				}
				if d := time.Since(healed); d > 600*time.Millisecond {
					t.Errorf("the next attempt came %v after the fault", d)
				}
				time.Sleep(20 * time.Second)
				if err := l.Err(); err != nil {
					t.Error(err)
				}
				if len(c.events.of(dlm.EventExtendFailed)) == 0 {
					t.Error("the observer was not told of the failure")
				}
			})
		})
	}
}

// A renewal that hangs costs its own lock, and no other.
func TestHangingRenewal(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		locks := make([]*dlm.Lock, 500)
		for i := range locks {
			locks[i] = c.lock(t, fmt.Sprint("k", i), 3*time.Second)
		}
		fault := c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpExtend, Key: "k77"})
		time.Sleep(9 * time.Second)
		for i, l := range locks {
			if err := l.Err(); (err != nil) != (i == 77) {
				t.Errorf("lock %d: %v", i, err)
			}
		}
		fault.Remove()
	})
}

// After an outage, renewals go out in batches, not one by one.
func TestRenewalsAfterOutage(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const n = 4096
		c := open(t, memlock.NewStore(), nil)
		locks := make([]*dlm.Lock, n)
		for i := range locks {
			locks[i] = c.lock(t, fmt.Sprint("k", i), 30*time.Second)
		}
		heal := c.Sever()
		time.Sleep(20 * time.Second)
		heal()
		before := c.Calls(drivertest.OpExtend)
		time.Sleep(9500 * time.Millisecond)
		if got := c.Calls(drivertest.OpExtend) - before; got > n/4 {
			t.Errorf("%d calls renewed %d locks after the outage", got, n)
		}
		for _, l := range locks {
			if err := l.Err(); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// Thousands of locks cost one goroutine, and renewals in large batches,
// even when they were taken one after another.
func TestManyLocks(t *testing.T) {
	bubble(t, func(t *testing.T) {
		n := longtest.Pick(1000, 10_000)
		c := open(t, memlock.NewStore(), nil)
		base := runtime.NumGoroutine()
		for i := range n {
			c.lock(t, fmt.Sprint("k", i), 30*time.Second)
			if i%(n/100) == 0 {
				time.Sleep(100 * time.Millisecond)
			}
		}
		time.Sleep(20 * time.Second)
		before := c.Calls(drivertest.OpExtend)
		time.Sleep(30 * time.Second)
		calls := c.Calls(drivertest.OpExtend) - before
		if perCall := n * 3 / calls; perCall < 100 {
			t.Errorf("%d calls in 30s renew %d locks, about %d at a time; want 100 at least", calls, n, perCall)
		}
		synctest.Wait()
		if got := runtime.NumGoroutine(); got > base+2 {
			t.Errorf("%d goroutines with %d locks, %d without", got, n, base)
		}
	})
}

// A release waits for the renewal under way, for a short time, and
// no renewal follows it.
func TestReleaseJoinsRenewal(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		c, other := open(t, store, nil), open(t, store, nil)
		l := c.lock(t, "k", 30*time.Second)
		fault := c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpExtend})
		<-fault.Hit()
		start := time.Now()
		if err := l.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		if d := time.Since(start); d != 500*ms {
			t.Errorf("the release took %v", d)
		}
		other.lock(t, "k", time.Second)
		calls := c.Calls(drivertest.OpExtend)
		time.Sleep(time.Minute)
		if c.Calls(drivertest.OpExtend) != calls {
			t.Error("renewals went on after the release")
		}
	})
}

// With renewals at every moment, a release is never mistaken for a loss.
func TestReleaseRacesRenewal(t *testing.T) {
	c := open(t, memlock.NewStore(), &dlm.LockConfig{RenewInterval: time.Millisecond})
	for range longtest.Pick(300, 2000) {
		l := c.lock(t, "k", 10*time.Second)
		if err := l.Extend(t.Context(), 10*time.Second); err != nil {
			t.Fatal(err)
		}
		if err := l.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if lost := c.events.of(dlm.EventLost); len(lost) > 0 {
		t.Errorf("lost: %v", lost[0].Err)
	}
}

// A wall clock that was set, by however much, changes nothing. This one takes
// real time, as bubbles have no monotonic clock.
func TestWallClockSet(t *testing.T) {
	t.Parallel()
	for _, step := range []time.Duration{time.Hour, -time.Hour} {
		t.Run(fmt.Sprint(step), func(t *testing.T) {
			t.Parallel()
			const ttl = time.Minute // far less than the step
			store := memlock.NewStore()
			renewed := make(chan dlm.Event, 1000)
			c := open(t, store, &dlm.LockConfig{RenewInterval: 10 * time.Millisecond, Observer: observerFunc(func(e dlm.Event) {
				if e.Kind == dlm.EventExtended && len(renewed) < cap(renewed) {
					renewed <- e
				}
			})})
			other := open(t, store, nil)
			dlm.SetWallClock(c.Manager, step)
			l := c.lock(t, "k", ttl)
			monotonic := func(at time.Time) bool { return at.String() != at.Round(0).String() }
			check := func(when string) {
				t.Helper()
				left := time.Until(l.Deadline())
				if l.Err() != nil || left <= 0 || left > ttl || !monotonic(l.Deadline()) {
					t.Fatalf("%s: %v, %v left until %v", when, l.Err(), left, l.Deadline())
				}
			}
			check("taken")
			if since := time.Since(l.AcquiredAt); since < 0 || since > ttl || !monotonic(l.AcquiredAt) {
				t.Errorf("acquired %v ago, at %v", since, l.AcquiredAt)
			}
			for range 5 {
				if e := <-renewed; e.Margin <= 0 || e.Margin > ttl {
					t.Errorf("renewed %v before the deadline", e.Margin)
				}
				check("renewed")
			}
			if err := l.Extend(t.Context(), ttl); err != nil {
				t.Error(err)
			}

			// One who waits gives up in time, or is served in time.
			held := other.lock(t, "held", time.Hour)
			for _, release := range []bool{false, true} {
				ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
				if release {
					ctx, cancel = context.WithCancel(t.Context())
					if err := held.Release(ctx); err != nil {
						t.Error(err)
					}
				}
				start := time.Now()
				_, err := c.AcquireLock(ctx, "held", time.Hour)
				cancel()
				if d := time.Since(start); errors.Is(err, context.DeadlineExceeded) == release || d > ttl {
					t.Errorf("waited for %v: %v", d, err)
				}
			}

			check("others waited")
			l = c.lock(t, "short", 300*time.Millisecond)
			heal := c.Sever()
			<-l.Done()
			if late := time.Since(l.Deadline()); late < 0 || late > ttl {
				t.Errorf("lost %v after the deadline", late)
			}
			wantLoss(t, l.Err(), dlm.ReasonExpired)
			heal()
		})
	}
}

// A subscription that is cut again and again is no loss, and is counted.
func TestBrokenSubscriptionIsNoLoss(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const cuts = 12
		store := memlock.NewStore()
		c, other := open(t, store, nil), open(t, store, nil)
		l := c.lock(t, "k", 30*time.Second)
		held := other.lock(t, "held", time.Hour)
		got := make(chan error, 1)
		go func() { // so that there is a subscription
			_, err := c.AcquireLock(t.Context(), "held", time.Hour)
			got <- err
		}()
		for range cuts {
			time.Sleep(10 * time.Second)
			c.BreakListen()
		}
		time.Sleep(10 * time.Second)
		if err := l.Err(); err != nil || len(c.events.of(dlm.EventLost)) > 0 {
			t.Errorf("lost with its subscription: %v", err)
		}
		if _, err := other.TryLock(t.Context(), "k", time.Minute); !errors.Is(err, dlm.ErrHeld) {
			t.Errorf("another: %v", err)
		}
		told := 0
		for _, e := range c.events.of(dlm.EventStoreError) {
			if e.Op == "listen" {
				told++
			}
		}
		if n := c.Calls(drivertest.OpListen); told != cuts || n != cuts+1 {
			t.Errorf("cut %d times, told %d times, %d subscriptions", cuts, told, n)
		}
		start := time.Now()
		if err := held.Release(t.Context()); err != nil {
			t.Error(err)
		}
		if err := <-got; err != nil || time.Since(start) != 0 {
			t.Errorf("the waiter was served after %v: %v", time.Since(start), err)
		}
	})
}

// A holder that is stuck is renewed for MaxHold at most.
func TestMaxHold(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		c, other := open(t, store, &dlm.LockConfig{MaxHold: time.Hour}), open(t, store, nil)
		l, err := c.Acquire(t.Context(), "k", 30*time.Second, &dlm.AcquireOptions{MaxHold: 50 * time.Second})
		if err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		next, err := other.AcquireLock(t.Context(), "k", 30*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		if d := time.Since(start); d != 50*time.Second {
			t.Errorf("the next holder came after %v, want 50s", d)
		}
		wantLoss(t, l.Err(), dlm.ReasonMaxHold)
		if err := next.Release(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// When the store says that the grant has gone, it is lost at once.
func TestLossByStore(t *testing.T) {
	for _, tt := range []struct {
		name   string
		take   bool
		listen bool
		reason dlm.LostReason
		after  time.Duration
	}{
		{"removed", false, false, dlm.ReasonGone, 10 * time.Second},
		{"taken", true, false, dlm.ReasonTaken, 10 * time.Second},
		{"told", true, true, dlm.ReasonGone, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				store := memlock.NewStore()
				c, other := open(t, store, nil), open(t, store, nil)
				dlm.NoJitter(c.Manager)
				if tt.listen { // as every manager does that has ever waited
					first := other.lock(t, "other", time.Hour)
					go func() {
						time.Sleep(time.Second)
						_ = first.Release(context.Background())
					}()
					if _, err := c.AcquireLock(t.Context(), "other", time.Hour); err != nil {
						t.Fatal(err)
					}
				}
				l := c.lock(t, "k", 30*time.Second)
				removed, err := other.ForceRelease(t.Context(), "k", 0)
				if err != nil || len(removed) != 1 || removed[0].Token != l.Token {
					t.Fatalf("ForceRelease: %v, %v", removed, err)
				}
				if tt.take {
					other.lock(t, "k", 30*time.Second)
				}
				start := time.Now()
				<-l.Done()
				if d := time.Since(start); d != tt.after {
					t.Errorf("the loss was noticed after %v", d)
				}
				wantLoss(t, l.Err(), tt.reason)
				wantLoss(t, l.Release(t.Context()), tt.reason)
				if tt.take && len(other.holders(t, "k")) != 1 {
					t.Error("the late release freed somebody else's lock")
				}
			})
		})
	}
}

// A backend that panics, or answers late, does no harm to the others.
func TestBackendPanics(t *testing.T) {
	bubble(t, func(t *testing.T) {
		b, err := memlock.New(memlock.NewStore(), nil)
		if err != nil {
			t.Fatal(err)
		}
		m, err := dlm.NewManager(drivertest.Intercept(b, drivertest.Hooks{
			Extend:  func(context.Context, []driver.Renewal) { panic("extend") },
			Release: func(context.Context, driver.Lease) error { panic("release") },
		}), &dlm.LockConfig{MaxRetries: 1})
		if err != nil {
			t.Fatal(err)
		}
		l, err := m.TryLock(t.Context(), "k", 10*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		<-l.Done()
		wantLoss(t, l.Err(), dlm.ReasonExpired)
		l, err = m.TryLock(t.Context(), "k2", 10*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		if err := l.Release(t.Context()); !errors.Is(err, dlm.ErrIndeterminate) {
			t.Errorf("Release: %v", err)
		}
		if err := m.Close(t.Context()); err == nil {
			t.Error("Close did not say that a lock was left")
		}
	})
}

// A lock of a session-like store is released at its deadline by its manager.
func TestSessionLeases(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		b, err := memlock.New(store, nil)
		if err != nil {
			t.Fatal(err)
		}
		// This store keeps a grant for an hour, whatever was asked for.
		faults := drivertest.NewFaults(drivertest.Intercept(b, drivertest.Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				ttl := req.TTL
				req.TTL = time.Hour
				lease, err := b.Acquire(ctx, req)
				lease.TTL = ttl
				return lease, err
			},
			Properties: func() driver.Properties {
				p := b.Properties()
				p.SessionLeases = true
				return p
			},
		}))
		m, err := dlm.NewManager(faults.Backend(), nil)
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close(context.Background())
		other := open(t, store, nil)
		l, err := m.TryLock(t.Context(), "k", 10*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		fault := faults.Inject(drivertest.Fault{Kind: drivertest.Fail, Op: drivertest.OpExtend})
		defer fault.Remove()
		start := time.Now()
		next, err := other.AcquireLock(t.Context(), "k", 10*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		wantLoss(t, l.Err(), dlm.ReasonExpired)
		if d := time.Since(start); d != 9899*ms {
			t.Errorf("the next holder came after %v", d)
		}
		if err := next.Release(t.Context()); err != nil {
			t.Fatal(err)
		}

		// However long the store is away, what it would keep is freed after.
		for _, end := range []func(*dlm.Lock){
			func(l *dlm.Lock) { _ = l.Release(t.Context()) },
			func(l *dlm.Lock) { <-l.Done() },
		} {
			l, err := m.TryLock(t.Context(), "k", 10*time.Second)
			if err != nil {
				t.Fatal(err)
			}
			heal := faults.Sever()
			end(l)
			time.Sleep(10 * time.Minute)
			heal()
			time.Sleep(5 * time.Second)
			if tokens := other.holders(t, "k"); len(tokens) != 0 {
				t.Errorf("still held: %v", tokens)
			}
		}
	})
}

// A minority of renewals that hang does not starve the others.
func TestManyHangingRenewals(t *testing.T) {
	for _, tt := range []struct {
		ttl          time.Duration
		locks, every int
	}{
		{30 * time.Second, 600, 3},
		{30 * time.Second, longtest.Pick(1000, 3000), 20},
		{3 * time.Second, 500, 5},
	} {
		t.Run(fmt.Sprint(tt), func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				b, err := memlock.New(memlock.NewStore(), nil)
				if err != nil {
					t.Fatal(err)
				}
				hangs := func(key string) bool { return key[0] == 'h' }
				m, err := dlm.NewManager(drivertest.Intercept(b, drivertest.Hooks{
					Extend: func(ctx context.Context, batch []driver.Renewal) {
						for i := range batch {
							if hangs(batch[i].Lease.Key) {
								<-ctx.Done()
								for i := range batch {
									batch[i].Err = ctx.Err()
								}
								return
							}
						}
						b.Extend(ctx, batch)
					},
				}), nil)
				if err != nil {
					t.Fatal(err)
				}
				var locks []*dlm.Lock
				for i := range tt.locks {
					key := fmt.Sprint("k", i)
					if i%tt.every == 0 {
						key = "h" + key
					}
					l, err := m.TryLock(t.Context(), key, tt.ttl)
					if err != nil {
						t.Fatal(err)
					}
					locks = append(locks, l)
				}
				time.Sleep(2 * tt.ttl)
				lost := 0
				for _, l := range locks {
					if l.Err() != nil && !hangs(l.Key) {
						lost++
					}
				}
				if lost > 0 {
					t.Errorf("%d healthy locks were lost", lost)
				}
				if err := m.Close(t.Context()); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// Renewals that take most of the interval between them are in time.
func TestSlowRenewals(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		c.Inject(drivertest.Fault{Kind: drivertest.Delay, Op: drivertest.OpExtend, Delay: 800 * time.Millisecond})
		var locks []*dlm.Lock
		for i := range 500 {
			locks = append(locks, c.lock(t, fmt.Sprint("k", i), 3*time.Second))
		}
		time.Sleep(9 * time.Second)
		for _, l := range locks {
			if err := l.Err(); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// A renewal is planned by the deadline that there is, not by the TTL.
func TestShortExtend(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		c, other := open(t, store, nil), open(t, store, nil)
		l := c.lock(t, "k", 30*time.Second)
		for range 20 {
			time.Sleep(9 * time.Second)
			if err := l.Extend(t.Context(), time.Second); err != nil {
				t.Fatal(err)
			}
		}

		// The same for a key that was handed over with little time to live.
		first := other.lock(t, "long", time.Hour)
		go func() {
			time.Sleep(time.Second)
			_ = first.Release(context.Background())
		}()
		l, err := c.AcquireLock(t.Context(), "long", time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		if err := l.Extend(t.Context(), time.Second); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Hour)
		if err := l.Err(); err != nil {
			t.Error(err)
		}
	})
}

// A lease that is older than the answer about it is renewed in time.
func TestLeaseAge(t *testing.T) {
	bubble(t, func(t *testing.T) {
		b, err := memlock.New(memlock.NewStore(), nil)
		if err != nil {
			t.Fatal(err)
		}
		m, err := dlm.NewManager(drivertest.Intercept(b, drivertest.Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				lease, err := b.Acquire(ctx, req)
				lease.Age = req.TTL / 10 * 9
				return lease, err
			},
			Extend: func(ctx context.Context, batch []driver.Renewal) {
				b.Extend(ctx, batch)
				for i := range batch {
					batch[i].Lease.Age = batch[i].Lease.TTL / 10 * 8
				}
			},
		}), nil)
		if err != nil {
			t.Fatal(err)
		}
		l, err := m.TryLock(t.Context(), "k", 30*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		if left := time.Until(l.Deadline()); left != 2699*ms {
			t.Errorf("%v left, want a tenth of the TTL minus the drift margin", left)
		}
		time.Sleep(time.Minute)
		if err := l.Err(); err != nil {
			t.Error(err)
		}
		if err := m.Close(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// A loss that the store reports late is not taken for that of a later lock.
func TestLateLossEvent(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		b, err := memlock.New(store, nil)
		if err != nil {
			t.Fatal(err)
		}
		var handle func(driver.Event)
		m, err := dlm.NewManager(drivertest.Intercept(b, drivertest.Hooks{
			Listen: func(ctx context.Context, manager string, h func(driver.Event)) error {
				handle = h
				return b.Listen(ctx, manager, h)
			},
		}), nil)
		if err != nil {
			t.Fatal(err)
		}
		other := open(t, store, nil)
		first := other.lock(t, "k", time.Hour)
		go func() {
			time.Sleep(time.Second)
			_ = first.Release(context.Background())
		}()
		l, err := m.AcquireLock(t.Context(), "k", time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		handle(driver.Event{
			Kind:  driver.EventLost,
			Lease: driver.Lease{Key: "k", Owner: l.Value},
			Err:   &driver.LostError{Key: "k", Token: l.Token - 1, Reason: driver.ReasonGone},
		})
		if err := l.Err(); err != nil {
			t.Errorf("a loss of token %d ended token %d: %v", l.Token-1, l.Token, err)
		}
		if err := m.Close(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// A backend that forgets to answer is not believed to have renewed.
func TestSilentBackend(t *testing.T) {
	bubble(t, func(t *testing.T) {
		b, err := memlock.New(memlock.NewStore(), nil)
		if err != nil {
			t.Fatal(err)
		}
		m, err := dlm.NewManager(drivertest.Intercept(b, drivertest.Hooks{
			Extend: func(context.Context, []driver.Renewal) {},
		}), nil)
		if err != nil {
			t.Fatal(err)
		}
		l, err := m.TryLock(t.Context(), "k", 10*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		if err := l.Extend(t.Context(), 10*time.Second); err == nil {
			t.Error("Extend believed it")
		}
		<-l.Done()
		wantLoss(t, l.Err(), dlm.ReasonExpired)
		if err := m.Close(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// BenchmarkKeeper renews 100,000 locks, all of them once per operation.
func BenchmarkKeeper(b *testing.B) {
	const n = 100_000
	var renewed atomic.Int64
	store := memlock.NewStore()
	inner, err := memlock.New(store, nil)
	if err != nil {
		b.Fatal(err)
	}
	round := make(chan struct{}, 1)
	m, err := dlm.NewManager(drivertest.Intercept(inner, drivertest.Hooks{
		Extend: func(ctx context.Context, batch []driver.Renewal) {
			inner.Extend(ctx, batch)
			if renewed.Add(int64(len(batch)))%n < int64(len(batch)) {
				select {
				case round <- struct{}{}:
				default:
				}
			}
		},
	}), &dlm.LockConfig{RenewInterval: 250 * time.Millisecond})
	if err != nil {
		b.Fatal(err)
	}
	for i := range n {
		if _, err := m.TryLock(context.Background(), fmt.Sprint("k", i), time.Hour); err != nil {
			b.Fatal(err)
		}
	}
	<-round
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	start := renewed.Load()
	b.ResetTimer()
	for b.Loop() {
		<-round
	}
	b.StopTimer()
	runtime.ReadMemStats(&after)
	total := float64(renewed.Load() - start)
	b.ReportMetric(float64(after.Mallocs-before.Mallocs)/total, "allocs/renewal")
	b.ReportMetric(float64(runtime.NumGoroutine()), "goroutines")
	if err := m.Close(context.Background()); err != nil {
		b.Fatal(err)
	}
}

// suspendable returns a client, and a function that lets its machine sleep.
func suspendable(t *testing.T, cfg *dlm.LockConfig) (*client, func(time.Duration)) {
	c := open(t, memlock.NewStore(), cfg)
	var suspended atomic.Int64
	dlm.SetSuspended(c.Manager, func() time.Duration { return time.Duration(suspended.Load()) })
	return c, func(d time.Duration) { suspended.Add(int64(d)) }
}

// A keeper that had nothing to do as the machine was suspended takes care of the next
// lock all the same: its timer has not run meanwhile.
func TestSuspendedWhileIdle(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c, sleep := suspendable(t, nil)
		time.Sleep(time.Minute)
		sleep(8 * time.Hour)
		time.Sleep(time.Second)
		l := c.lock(t, "k", 3*time.Second)
		time.Sleep(time.Minute)
		if n := c.Calls(drivertest.OpExtend); n < 20 || l.Err() != nil {
			t.Errorf("%d renewals in a minute, %v", n, l.Err())
		}
	})
	bubble(t, func(t *testing.T) {
		c, sleep := suspendable(t, nil)
		time.Sleep(time.Minute)
		done := c.lock(t, "k", 4*time.Hour).Done()
		advance(time.Minute)
		sleep(8 * time.Hour)
		began := time.Now()
		<-done
		if late := time.Since(began); late != 250*ms {
			t.Errorf("that a lock with a long TTL is lost was told after %v", late)
		}
	})
}

// A lock that is taken just after the machine has woken up is lost in time, and no
// deadline is told that has passed.
func TestSuspendedAMomentAgo(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c, sleep := suspendable(t, &dlm.LockConfig{AutoRenew: dlm.Off})
		long := c.lock(t, "long", time.Hour)
		time.Sleep(1010 * time.Millisecond)
		sleep(time.Minute)
		time.Sleep(5 * time.Millisecond)
		l := c.lock(t, "k", 50*time.Millisecond)
		done, deadline := l.Done(), l.Deadline()
		<-done
		if late := time.Since(deadline); late != 0 {
			t.Errorf("lost %v after the deadline", late)
		}
		if long.Err() != nil {
			t.Fatal(long.Err())
		}
		sleep(time.Hour)
		if left := time.Until(long.Deadline()); left > 0 {
			t.Errorf("the deadline is said to be %v ahead", left)
		}
	})
}

// Whoever releases a lock does not wait for a slow store to renew it, but all others in
// the same batch do.
func TestReleaseSparesOtherRenewals(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const ttl = 3 * time.Second
		c := open(t, memlock.NewStore(), nil)
		c.Inject(drivertest.Fault{Kind: drivertest.Delay, Op: drivertest.OpExtend, Delay: 550 * time.Millisecond})
		var locks []*dlm.Lock
		for i := range 200 {
			locks = append(locks, c.lock(t, fmt.Sprint("k", i), ttl))
		}
		for end := time.Now().Add(10 * ttl); time.Now().Before(end); {
			l := c.lock(t, "again and again", ttl)
			time.Sleep(ttl/6 + rand.N(ttl/2))
			if err := l.Release(t.Context()); err != nil {
				t.Error(err)
			}
		}
		for _, l := range locks {
			if err := l.Err(); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// One request that is lost on its way costs no lock, however slow the store is
// otherwise, and whoever sent it.
func TestOneRequestIsLost(t *testing.T) {
	for _, byHand := range []bool{false, true} {
		bubble(t, func(t *testing.T) {
			const ttl = 3 * time.Second
			c := open(t, memlock.NewStore(), nil)
			l := c.lock(t, "k", ttl)
			c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpExtend, Times: 1})
			c.Inject(drivertest.Fault{Kind: drivertest.Delay, Op: drivertest.OpExtend, Delay: 300 * time.Millisecond})
			if byHand {
				if err := l.Extend(t.Context(), ttl); !errors.Is(err, dlm.ErrIndeterminate) {
					t.Errorf("an Extend without an answer: %v", err)
				}
			}
			time.Sleep(2 * ttl)
			if err := l.Err(); err != nil {
				t.Errorf("by hand %v: after %d requests: %v", byHand, c.Calls(drivertest.OpExtend), err)
			}
		})
	}
}

// Who extends a lock by a little, again and again, does not keep it from being renewed.
func TestShortExtends(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		l := c.lock(t, "k", 30*time.Second)
		for range 600 {
			time.Sleep(100 * time.Millisecond)
			if err := l.Extend(t.Context(), 300*time.Millisecond); err != nil {
				t.Fatal(err)
			}
			if left := time.Until(l.Deadline()); left < 10*time.Second {
				t.Fatalf("%v are left of a TTL of 30s", left)
			}
		}
	})
}

// What a renewal without an answer may have made of a lock that was lost here, or
// released, does not keep others waiting for longer than the store takes to answer.
func TestUnansweredExtendIsCleanedUp(t *testing.T) {
	for _, released := range []bool{false, true} {
		bubble(t, func(t *testing.T) {
			store := memlock.NewStore()
			c, other := open(t, store, nil), open(t, store, nil)
			l := c.lock(t, "k", 10*time.Second)
			fault := c.Inject(drivertest.Fault{Kind: drivertest.Swallow, Op: drivertest.OpExtend})
			if err := l.Extend(t.Context(), time.Hour); !errors.Is(err, dlm.ErrIndeterminate) {
				t.Error(err)
			}
			if released {
				fault.Remove()
				fault = c.Inject(drivertest.Fault{Kind: drivertest.Fail})
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if err := l.Release(ctx); !errors.Is(err, dlm.ErrIndeterminate) {
					t.Error(err)
				}
				time.Sleep(15 * time.Second)
			} else {
				<-l.Done()
			}
			fault.Remove()
			time.Sleep(10 * time.Second)
			if held := other.holders(t, "k"); len(held) > 0 {
				t.Errorf("released %v: the store still has %d", released, held)
			}
		})
	}
}

// A loss does not look like a release, whatever failed before it.
func TestLossIsNoRelease(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), &dlm.LockConfig{AutoRenew: dlm.Off})
		l := c.lock(t, "k", 3*time.Second)
		ctx := l.Context(t.Context())
		c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpExtend})
		short, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		if err := l.Extend(short, 3*time.Second); !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
		<-ctx.Done()
		if cause := context.Cause(ctx); errors.Is(cause, context.Canceled) || !errors.Is(cause, dlm.ErrLost) {
			t.Errorf("the cause is %v", cause)
		}
	})
}

// An owner who enters its lock in vain leaves no bound on it.
func TestReentryInVain(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		ctx := dlm.WithOwner(t.Context(), "me")
		outer, err := c.AcquireLock(ctx, "k", 30*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		c.Inject(drivertest.Fault{Kind: drivertest.Refuse, Op: drivertest.OpExtend, Times: 1})
		if _, err = c.Acquire(ctx, "k", time.Minute, &dlm.AcquireOptions{MaxHold: 5 * time.Second}); err == nil {
			t.Error("entered, though the lock could not be prolonged")
		}
		time.Sleep(time.Minute)
		if err := outer.Err(); err != nil {
			t.Error(err)
		}
	})
}
