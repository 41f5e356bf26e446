package dlm_test

// These tests assert docs/GUARANTEES.md in virtual time, without tolerance. Each name
// starts with TestGuarantee and the number or heading of its promise.

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

// heldLock is a Lock or a MultiLock.
type heldLock interface {
	Deadline() time.Time
	Done() <-chan struct{}
	Err() error
}

// terms are the ways in which a lock gets its deadline. Each runs on a link whose
// responses take 2s, and returns a lock on "k" whose last request succeeded.
var terms = []struct {
	name    string
	obtain  func(t *testing.T, c *link, other *client) heldLock
	returns time.Duration // when obtain returns
	sent    time.Duration // when the last request was sent
	ttl     time.Duration // how long the store keeps the lease from then
	valid   time.Duration // the TTL minus the drift margin
}{
	{"acquisition", func(t *testing.T, c *link, _ *client) heldLock {
		return c.lock(t, "k", 30*sec)
	}, 2 * sec, 0, 30 * sec, valid30},
	{"repeated acquisition", func(t *testing.T, c *link, _ *client) heldLock {
		c.Inject(drivertest.Fault{Kind: drivertest.Swallow, Op: drivertest.OpAcquire, Times: 1})
		return c.lock(t, "k", 30*sec)
	}, 4050 * ms, 2050 * ms, 30 * sec, valid30},
	{"several keys", func(t *testing.T, c *link, _ *client) heldLock {
		multi, err := dlm.TryMulti(t.Context(), c.Manager, []string{"k", "l"}, 30*sec)
		must(t, err)
		return multi
	}, 2 * sec, 0, 30 * sec, valid30},
	{"renewal", func(t *testing.T, c *link, _ *client) heldLock {
		l := c.lock(t, "k", 30*sec)
		advance(10 * sec)
		return l
	}, 12 * sec, 10 * sec, 30 * sec, valid30},
	{"Extend", func(t *testing.T, c *link, _ *client) heldLock {
		l := c.lock(t, "k", 30*sec)
		must(t, l.Extend(t.Context(), 60*sec))
		return l
	}, 4 * sec, 2 * sec, 60 * sec, 59_399 * ms},
	{"re-entry with a longer TTL", func(t *testing.T, c *link, _ *client) heldLock {
		ctx := dlm.WithOwner(t.Context(), "owner")
		_, err := c.TryLock(ctx, "k", 30*sec)
		must(t, err)
		l, err := c.TryLock(ctx, "k", 60*sec)
		must(t, err)
		return l
	}, 4 * sec, 2 * sec, 60 * sec, 59_399 * ms},
	{"downgrade", func(t *testing.T, c *link, _ *client) heldLock { // it does not renew
		l, err := c.DowngradeLock(t.Context(), c.lock(t, "k", 30*sec))
		must(t, err)
		return l
	}, 4 * sec, 0, 30 * sec, valid30},
	// The waiter sends requests at 0s and, once subscribed, at 2s. The grant lasts as
	// long as the ticket: three quarters of the liveness window.
	{"hand-over", func(t *testing.T, c *link, other *client) heldLock {
		held := other.lock(t, "k", time.Hour)
		time.AfterFunc(4500*ms, func() { _ = held.Release(t.Context()) })
		l, err := c.AcquireLock(t.Context(), "k", 30*sec)
		must(t, err)
		return l
	}, 4500 * ms, 2 * sec, 7500 * ms, 7424 * ms},
}

func TestGuarantee1HeldUntilDeadline(t *testing.T) {
	for _, tt := range terms {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				store, start := memlock.NewStore(), time.Now()
				c, other := openLink(t, store, nil, 2*sec), open(t, store, nil)
				l := tt.obtain(t, c, other)
				wantAt(t, "the return", start, time.Now(), tt.returns)
				wantAt(t, "the deadline", start, l.Deadline(), tt.sent+tt.valid)
				defer c.Sever()()
				done := l.Done()

				advance(time.Until(start.Add(tt.sent+tt.valid)) - 1)
				if isDone(done) {
					t.Fatalf("the lock ended before its deadline: %v", l.Err())
				}
				advance(1)
				if !isDone(done) {
					t.Fatal("Done is open at the deadline")
				}
				wantLoss(t, l.Err(), dlm.ReasonExpired)

				advance(tt.ttl - tt.valid - 1)
				_, err := other.TryLock(t.Context(), "k", sec)
				wantErr(t, err, dlm.ErrHeld)
				advance(1)
				other.lock(t, "k", sec)
			})
		})
	}
}

func TestGuarantee1CapacityAndModes(t *testing.T) {
	writer, reader, permit := dlm.AcquireOptions{}, dlm.AcquireOptions{Shared: true}, dlm.AcquireOptions{Limit: 2}
	for name, requests := range map[string][]dlm.AcquireOptions{ // all but the last are granted
		"writer excludes writer": {writer, writer},
		"writer excludes reader": {writer, reader},
		"readers exclude writer": {reader, reader, writer},
		"semaphore":              {permit, permit, permit},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				store := memlock.NewStore()
				for i, opts := range requests {
					opts.NoWait = true
					_, err := open(t, store, nil).Acquire(t.Context(), "k", 30*sec, &opts)
					if i < len(requests)-1 {
						must(t, err)
					} else {
						wantErr(t, err, dlm.ErrHeld)
					}
				}
			})
		})
	}
}

func TestGuarantee1ExpiredResponseIsNoLock(t *testing.T) {
	for latency, granted := range map[time.Duration]bool{989*ms - 1: true, 989 * ms: false} {
		bubble(t, func(t *testing.T) {
			c := openLink(t, memlock.NewStore(), &dlm.LockConfig{MaxRetries: 1}, latency)
			if _, err := c.TryLock(t.Context(), "k", sec); (err == nil) != granted {
				t.Errorf("TryLock with a TTL of 1s and a response after %v: %v", latency, err)
			}
			c.latency.Store(0)
		})
	}
}

// A detached lock has no local deadline. The store keeps it for the TTL from each request.
func TestGuarantee1DetachedLock(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		first, second, other := openLink(t, store, nil, 2*sec), openLink(t, store, nil, 2*sec), open(t, store, nil)
		h, err := first.Detach(t.Context(), first.lock(t, "k", 30*sec))
		must(t, errors.Join(err, first.Close(t.Context())))
		advance(28*sec - 1)
		must(t, second.ExtendHandle(t.Context(), h, 10*sec))
		wantFreeAfter(t, other, 8*sec)
	})
}

func TestGuarantee2RisingTokens(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store, ctx := memlock.NewStore(), dlm.WithOwner(t.Context(), "owner")
		c, other := open(t, store, nil), open(t, store, &dlm.LockConfig{AutoRenew: dlm.Off})
		expired := other.lock(t, "k", sec)
		renewed, err := c.AcquireLock(ctx, "k", 30*sec)
		must(t, err)
		advance(time.Minute)
		nested, err := c.TryLock(ctx, "k", time.Hour)
		must(t, err)
		stored := c.holders(t, "k")
		time.AfterFunc(500*ms, func() { _, _ = nested.Release(ctx), renewed.Release(ctx) })
		handedOver, err := open(t, store, nil).AcquireLock(t.Context(), "k", 30*sec)
		must(t, err)
		got := slices.Concat([]int64{expired.Token, renewed.Token, nested.Token}, stored, []int64{handedOver.Token})
		if want := []int64{1, 2, 2, 2, 3}; !slices.Equal(got, want) {
			t.Errorf("tokens are %v, want %v", got, want)
		}
	})
}

func TestGuarantee3DoneClosesBeforeStoreCall(t *testing.T) {
	for name, end := range map[string]func(*testing.T, *link, *dlm.Lock){
		"Release": func(t *testing.T, _ *link, l *dlm.Lock) { must(t, l.Release(t.Context())) },
		"Close":   func(t *testing.T, c *link, _ *dlm.Lock) { must(t, c.Close(t.Context())) },
		"MaxHold": func(*testing.T, *link, *dlm.Lock) { advance(8 * sec) },
		"Downgrade": func(t *testing.T, c *link, l *dlm.Lock) {
			_, err := c.DowngradeLock(t.Context(), l)
			must(t, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := openLink(t, memlock.NewStore(), &dlm.LockConfig{MaxHold: 5 * sec}, 2*sec)
				l := c.lock(t, "k", 30*sec)
				done, ctxDone := l.Done(), l.Context(t.Context()).Done()
				var calls atomic.Int32
				c.onRequest.Store(new(func() {
					calls.Add(1)
					if !isDone(done) || !isDone(ctxDone) {
						t.Error("the store was called before Done closed and the context ended")
					}
				}))
				end(t, c, l)
				if n := calls.Load(); n != 1 {
					t.Errorf("%d requests, want 1", n)
				}
			})
		})
	}
}

// The store applies a renewal at 10s, but the response arrives after the deadline.
func TestGuarantee3LostStaysLost(t *testing.T) {
	for name, suspend := range map[string]time.Duration{"the timer fires first": 0, "the timer is late": 20 * sec} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				store, respond := memlock.NewStore(), make(chan struct{})
				c := openVia(t, store, nil, func(b driver.Backend) driver.Backend {
					return drivertest.Intercept(b, drivertest.Hooks{Extend: func(ctx context.Context, batch []driver.Renewal) {
						b.Extend(ctx, batch)
						<-respond
					}})
				})
				dlm.NoJitter(c.Manager)
				var suspended atomic.Int64
				dlm.SetSuspended(c.Manager, func() time.Duration { return time.Duration(suspended.Load()) })
				l := c.lock(t, "k", 30*sec)
				done := l.Done()
				advance(30_100*ms - suspend)
				suspended.Store(int64(suspend))
				close(respond)
				synctest.Wait()
				if !isDone(done) {
					t.Error("the late response kept the lock")
				}
				wantLoss(t, l.Err(), dlm.ReasonExpired)
				wantLoss(t, l.Extend(t.Context(), time.Hour), dlm.ReasonExpired)
				if renewed := c.events.of(dlm.EventExtended); len(renewed) != 0 {
					t.Errorf("the observer saw a renewal: %+v", renewed)
				}
				open(t, store, nil).lock(t, "k", sec) // the renewed lease was released
			})
		})
	}
}

// The store has given the key to another holder, and the first has not noticed.
func TestGuarantee4StaleHolderChangesNothing(t *testing.T) {
	for name, call := range map[string]func(context.Context, *client, *dlm.Lock) error{
		"Release":       func(ctx context.Context, _ *client, l *dlm.Lock) error { return l.Release(ctx) },
		"Extend":        func(ctx context.Context, _ *client, l *dlm.Lock) error { return l.Extend(ctx, time.Hour) },
		"ReleaseHandle": func(ctx context.Context, c *client, l *dlm.Lock) error { return c.ReleaseHandle(ctx, l.Handle()) },
		"ExtendHandle": func(ctx context.Context, c *client, l *dlm.Lock) error {
			return c.ExtendHandle(ctx, l.Handle(), time.Hour)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				store := memlock.NewStore()
				c, other := open(t, store, nil), open(t, store, &dlm.LockConfig{AutoRenew: dlm.Off})
				stale := c.lock(t, "k", 30*sec)
				_, err := other.ForceRelease(t.Context(), "k", 0)
				must(t, err)
				current := other.lock(t, "k", 5*sec)
				wantLoss(t, call(t.Context(), c, stale), dlm.ReasonTaken)
				wrongToken, wrongValue := current.Handle(), current.Handle()
				wrongToken.Token, wrongValue.Value = stale.Token, stale.Value
				for _, h := range []dlm.Handle{wrongToken, wrongValue} {
					wantErr(t, c.ExtendHandle(t.Context(), h, time.Hour), dlm.ErrLost)
					wantErr(t, c.ReleaseHandle(t.Context(), h), dlm.ErrLost)
				}
				wantFreeAfter(t, other, 5*sec)
				_ = stale.Release(t.Context())
			})
		})
	}
}

// The store grants the key, but the caller gives up at 1s, before the response.
func TestGuarantee5FailedAcquisitionLeavesNothing(t *testing.T) {
	for _, tt := range []struct {
		name          string
		withdrawal    drivertest.Fault
		indeterminate bool
		returns, free time.Duration
	}{
		{"withdrawn", drivertest.Fault{Kind: drivertest.Delay, Delay: 100 * ms}, false, 1100 * ms, 1100 * ms},
		{"withdrawn in the background", drivertest.Fault{Kind: drivertest.Fail, Times: 3}, true, sec, 1150 * ms},
		{"expired", drivertest.Fault{Kind: drivertest.Hang}, true, 1500 * ms, 30 * sec},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				store, start := memlock.NewStore(), time.Now()
				c, other := openLink(t, store, nil, 0), open(t, store, nil)
				c.Inject(drivertest.Fault{Kind: drivertest.HangAfter, Op: drivertest.OpAcquire})
				tt.withdrawal.Op = drivertest.OpWithdraw
				defer c.Inject(tt.withdrawal).Remove()
				ctx, cancel := context.WithTimeout(t.Context(), sec)
				defer cancel()
				_, err := c.AcquireLock(ctx, "k", 30*sec)
				wantErr(t, err, context.DeadlineExceeded)
				wantAt(t, "the return", start, time.Now(), tt.returns)
				if errors.Is(err, dlm.ErrIndeterminate) != tt.indeterminate {
					t.Errorf("AcquireLock: %v; want ErrIndeterminate: %v", err, tt.indeterminate)
				}
				if tt.indeterminate {
					wantFreeAfter(t, other, tt.free-tt.returns)
				}
				other.lock(t, "k", sec)
			})
		})
	}
}

// Waiters that die at 100ms delay the queue until their tickets lapse at 7.5s, however
// many they are. The live ones then follow each other without a gap.
func TestGuarantee6OrderAndDeadWaiters(t *testing.T) {
	for dead, first := range map[int]time.Duration{0: 500 * ms, 1: 7500 * ms, 5: 7500 * ms} {
		bubble(t, func(t *testing.T) {
			store, start := memlock.NewStore(), time.Now()
			held := open(t, store, nil).lock(t, "k", time.Hour)
			ctx, cancel := context.WithCancel(t.Context())
			var live, dying sync.WaitGroup
			for range dead {
				c := openLink(t, store, &dlm.LockConfig{MaxRetries: -1}, 0)
				dying.Go(func() {
					_, err := c.AcquireLock(ctx, "k", time.Hour)
					wantErr(t, err, context.Canceled)
				})
				time.AfterFunc(100*ms, func() { context.AfterFunc(ctx, c.Sever()) })
				synctest.Wait()
			}
			for i := range 4 {
				c := openLink(t, store, nil, 0)
				live.Go(func() {
					l, err := c.AcquireLock(t.Context(), "k", time.Hour)
					if err == nil {
						wantAt(t, "the grant", start, time.Now(), first+time.Duration(i)*300*ms)
						time.Sleep(300 * ms)
						err = l.Release(t.Context())
					}
					wantErr(t, err, nil)
				})
				synctest.Wait()
			}
			advance(500 * ms)
			must(t, held.Release(t.Context()))
			live.Wait()
			cancel()
			dying.Wait()
		})
	}
}

func TestGuarantee7DowngradeHasNoGap(t *testing.T) {
	for name, tt := range map[string]struct {
		failures int
		err      error
		writerAt time.Duration
	}{
		"confirmed":     {1, nil, 5050 * ms},            // after one retry and 5s of reading
		"not confirmed": {3, dlm.ErrReleased, 150 * ms}, // given up after two retries
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				store, start := memlock.NewStore(), time.Now()
				c := openLink(t, store, &dlm.LockConfig{MaxRetries: 2}, 0)
				write := c.lock(t, "k", 30*sec)
				next := acquireAsync(t, open(t, store, nil), "k")
				c.Inject(drivertest.Fault{Kind: drivertest.Swallow, Op: drivertest.OpDowngrade, Times: tt.failures})
				read, err := c.DowngradeLock(t.Context(), write)
				wantErr(t, err, tt.err)
				if err == nil {
					advance(5 * sec)
					must(t, read.Release(t.Context()))
				}
				wantAt(t, "the next writer", start, (<-next).AcquiredAt, tt.writerAt)
			})
		})
	}
}

func TestGuarantee8AllKeysOrNone(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store, start := memlock.NewStore(), time.Now()
		c, other := open(t, store, nil), open(t, store, nil)
		other.lock(t, "b", time.Hour)
		wantHolders := func(a, c int) {
			if gotA, gotC := len(other.holders(t, "a")), len(other.holders(t, "c")); gotA != a || gotC != c {
				t.Errorf("at %v, a and c have %d and %d holders, want %d and %d", time.Since(start), gotA, gotC, a, c)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		time.AfterFunc(time.Minute-1, func() { wantHolders(1, 0) })
		_, err := dlm.AcquireMulti(ctx, c.Manager, []string{"c", "b", "a"}, 30*sec)
		wantErr(t, err, dlm.ErrHeld)
		wantAt(t, "the return", start, time.Now(), time.Minute)
		wantHolders(0, 0)
	})
}

// Each renewal is sent a third of the TTL after the previous request, and counts from then.
func TestGuaranteeTimeRenewalSchedule(t *testing.T) {
	bubble(t, func(t *testing.T) {
		start := time.Now()
		c := openLink(t, memlock.NewStore(), nil, 2*sec)
		l := c.lock(t, "k", 30*sec)
		for sent := 10 * sec; sent <= 40*sec; sent += 10 * sec {
			advance(10*sec - 1)
			wantAt(t, "the deadline before the response", start, l.Deadline(), sent-10*sec+valid30)
			advance(1)
			wantAt(t, "the deadline after the response", start, l.Deadline(), sent+valid30)
		}
		for _, e := range c.events.of(dlm.EventExtended) {
			if e.Margin != valid30-12*sec {
				t.Errorf("renewed with a margin of %v, want %v", e.Margin, valid30-12*sec)
			}
		}
	})
}

func TestGuaranteeTimeSuspend(t *testing.T) {
	for name, ended := range map[string]func(context.Context, *dlm.Lock) bool{
		"Err":     func(_ context.Context, l *dlm.Lock) bool { return l.Err() != nil },
		"Done":    func(_ context.Context, l *dlm.Lock) bool { return isDone(l.Done()) },
		"Context": func(ctx context.Context, _ *dlm.Lock) bool { return ctx.Err() != nil },
		"new Context": func(_ context.Context, l *dlm.Lock) bool {
			return isDone(l.Context(context.Background()).Done())
		},
		"Deadline": func(_ context.Context, l *dlm.Lock) bool { return time.Until(l.Deadline()) == 0 },
		"Extend":   func(ctx context.Context, l *dlm.Lock) bool { return errors.Is(l.Extend(ctx, sec), dlm.ErrLost) },
		"Release": func(_ context.Context, l *dlm.Lock) bool {
			return errors.Is(l.Release(context.Background()), dlm.ErrLost)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c, suspend := suspendable(t, nil)
				l, watched := c.lock(t, "k", 30*sec), c.lock(t, "watched", 30*sec).Done()
				ctx := l.Context(t.Context())
				advance(sec) // the keeper has just read the clock
				resumed := time.Now()
				suspend(valid30 - sec)
				if !ended(ctx, l) {
					t.Error("the lock looks held after the suspend")
				}
				<-watched
				wantAt(t, "Done", resumed, time.Now(), 250*ms)
			})
		})
	}
}

// Ten retries take 50ms + 100ms + ... + 1.6s + 4 * 2s, and a quarter less with jitter.
const tenRetries = 11_150 * ms

func TestGuaranteeFailuresNewCall(t *testing.T) {
	bubble(t, func(t *testing.T) {
		start := time.Now()
		c := openLink(t, memlock.NewStore(), nil, 0)
		outage := c.Inject(drivertest.Fault{Kind: drivertest.Refuse})
		_, err := c.AcquireLock(t.Context(), "k", 30*sec)
		wantErr(t, err, drivertest.ErrFault)
		wantAt(t, "the failure", start, time.Now(), tenRetries)
		outage.Remove()
		c.lock(t, "k", 30*sec)
	})
}

// Two outages start with a poll. The first ends after nine failures, which then no longer count.
func TestGuaranteeFailuresWaiter(t *testing.T) {
	for maxRetries, want := range map[int]time.Duration{0: 21_150*ms + tenRetries, -1: time.Minute} {
		bubble(t, func(t *testing.T) {
			store, start := memlock.NewStore(), time.Now()
			open(t, store, nil).lock(t, "k", time.Hour)
			c := openLink(t, store, &dlm.LockConfig{MaxRetries: maxRetries}, 0)
			time.AfterFunc(500*ms, func() { c.Inject(drivertest.Fault{Kind: drivertest.Fail, Op: drivertest.OpAcquire, Times: 9}) })
			time.AfterFunc(21*sec, func() { c.Inject(drivertest.Fault{Kind: drivertest.Fail, Op: drivertest.OpAcquire}) })
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, err := c.AcquireLock(ctx, "k", 30*sec)
			wantErr(t, err, drivertest.ErrFault)
			wantAt(t, "the failure", start, time.Now(), want)
		})
	}
}

// The last retry is sent within 5ms of the deadline.
func TestGuaranteeFailuresHeldLock(t *testing.T) {
	for outage, lost := range map[time.Duration]bool{valid30 - 5*ms - 1: false, valid30: true} {
		bubble(t, func(t *testing.T) {
			c := openLink(t, memlock.NewStore(), nil, 0)
			l := c.lock(t, "k", 30*sec)
			fault := c.Inject(drivertest.Fault{Kind: drivertest.Refuse})
			advance(outage)
			fault.Remove()
			advance(time.Minute)
			if err := l.Err(); errors.Is(err, drivertest.ErrFault) != lost || (err != nil) != lost {
				t.Errorf("after an outage of %v: %v", outage, err)
			}
		})
	}
}

// Release retries once, at 50ms. The cleaner continues at once, and from 3.2s every 2s.
func TestGuaranteeFailuresRelease(t *testing.T) {
	for outage, want := range map[time.Duration]struct {
		free     time.Duration
		requests int
	}{10 * sec: {11_200 * ms, 13}, time.Hour: {30 * sec, 22}} {
		bubble(t, func(t *testing.T) {
			store := memlock.NewStore()
			c := openLink(t, store, &dlm.LockConfig{MaxRetries: 1}, 0)
			l := c.lock(t, "k", 30*sec)
			defer time.AfterFunc(outage, c.Inject(drivertest.Fault{Kind: drivertest.Fail}).Remove).Stop()
			wantErr(t, l.Release(t.Context()), dlm.ErrIndeterminate)
			wantFreeAfter(t, open(t, store, nil), want.free-50*ms)
			advance(time.Minute)
			if n := c.Calls(drivertest.OpRelease); n != want.requests {
				t.Errorf("outage of %v: %d requests, want %d", outage, n, want.requests)
			}
		})
	}
}

// TestRefusalIsNotFinal covers refused credentials and elections, and close_test.go the
// limits of Close.
func TestGuaranteeShutdown(t *testing.T) {
	for name, run := range criticalSections {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				store, start := memlock.NewStore(), time.Now()
				c, other := open(t, store, nil), open(t, store, nil)
				c.lock(t, "plain", time.Minute)
				var running sync.WaitGroup
				running.Go(func() {
					wantErr(t, run(c.Manager, func(ctx context.Context) {
						<-ctx.Done()
						wantAt(t, "the cancellation", start, time.Now(), sec)
						time.Sleep(3 * sec)
					}), dlm.ErrClosed)
				})
				advance(sec)
				plain, protected := acquireAsync(t, other, "plain"), acquireAsync(t, other, "k")
				must(t, c.Close(t.Context()))
				wantAt(t, "the return of Close", start, time.Now(), 4*sec)
				wantAt(t, "the plain lock's successor", start, (<-plain).AcquiredAt, sec)
				wantAt(t, "the function's successor", start, (<-protected).AcquiredAt, 4*sec)
				running.Wait()
			})
		})
	}
}
