package dlm_test

// These tests assert what docs/GUARANTEES.md promises for a slow store, with the default
// settings and in virtual time.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

func (c *client) lockMany(t *testing.T, prefix string, n int, ttl time.Duration) []*dlm.Lock {
	t.Helper()
	locks := make([]*dlm.Lock, n)
	for i := range locks {
		locks[i] = c.lock(t, fmt.Sprint(prefix, i), ttl)
	}
	return locks
}

func countLost(locks []*dlm.Lock) int {
	return len(slices.DeleteFunc(slices.Clone(locks), func(l *dlm.Lock) bool { return l.Err() == nil }))
}

// The renewal is sent at 10s. Its response counts until the deadline, whatever becomes of
// the requests after it.
func TestGuaranteeSlowLateRenewalCounts(t *testing.T) {
	for _, n := range []int{1, 2, 300} {
		for delay, lost := range map[time.Duration]int{6 * sec: 0, valid30 - 10*sec - 1: 0, valid30 - 10*sec + 1: n} {
			t.Run(fmt.Sprint(n, " locks after ", delay), func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					start, c := time.Now(), openLink(t, memlock.NewStore(), nil, 0)
					locks := c.lockMany(t, "k", n, 30*sec)
					c.Inject(drivertest.Fault{Kind: drivertest.Delay, Op: drivertest.OpExtend, Delay: delay, Times: (n + 255) / 256})
					c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpExtend})
					advance(30 * sec)
					if got := countLost(locks); got != lost {
						t.Errorf("%d locks were lost, want %d", got, lost)
					}
					if lost == 0 {
						wantAt(t, "the deadline", start, locks[0].Deadline(), 10*sec+valid30)
					}
				})
			})
		}
	}
}

// A request that is dropped is sent again after CallTimeout and one RetryInterval, however
// long the TTL. The rest of its batch follows once a probe has shown that the store works.
func TestGuaranteeSlowDroppedRenewalIsRepeated(t *testing.T) {
	for _, ttl := range []time.Duration{30 * sec, 24 * time.Hour} {
		for _, n := range []int{1, 200} {
			bubble(t, func(t *testing.T) {
				c := openLink(t, memlock.NewStore(), nil, 0)
				c.lockMany(t, "k", n, ttl)
				c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpExtend, Times: 1})
				advance(ttl/3 + 5050*ms - 1)
				before := len(c.events.of(dlm.EventExtended))
				advance(1 + 50*ms)
				if after := len(c.events.of(dlm.EventExtended)); before != 0 || after != n {
					t.Errorf("TTL %v: %d and then %d of %d locks were renewed", ttl, before, after, n)
				}
			})
		}
	}
}

func TestGuaranteeSlowStoreKeepsLocks(t *testing.T) {
	for _, tt := range []struct {
		latency time.Duration
		dropped int
	}{{3 * sec, 0}, {3 * sec, 1}, {6 * sec, 0}, {6 * sec, 1}, {14 * sec, 0}} {
		for _, n := range []int{1, 1000} {
			t.Run(fmt.Sprint(tt, n), func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					c := open(t, memlock.NewStore(), nil)
					locks := c.lockMany(t, "k", n, 30*sec)
					if tt.dropped > 0 {
						c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpExtend, Times: tt.dropped})
					}
					c.Inject(drivertest.Fault{Kind: drivertest.Delay, Op: drivertest.OpExtend, Delay: tt.latency})
					advance(2 * time.Minute)
					if lost := countLost(locks); lost > 0 {
						t.Errorf("%d locks were lost", lost)
					}
				})
			})
		}
	}
}

// A lock that is about to expire does not end the request of the others in its batch.
func TestShortLockDoesNotLimitItsBatch(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := openLink(t, memlock.NewStore(), &dlm.LockConfig{RenewInterval: 10 * sec}, 0)
		short, locks := c.lock(t, "short", 11500*ms), c.lockMany(t, "k", 100, 30*sec)
		c.Inject(drivertest.Fault{Kind: drivertest.Delay, Op: drivertest.OpExtend, Delay: 3 * sec})
		advance(13 * sec)
		wantLoss(t, short.Err(), dlm.ReasonExpired)
		if renewed := len(c.events.of(dlm.EventExtended)); renewed != len(locks) {
			t.Errorf("%d of %d locks were renewed", renewed, len(locks))
		}
	})
}

// An Extend by the user does not discard the renewal that is in flight.
func TestExtendSparesSlowRenewal(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := openLink(t, memlock.NewStore(), nil, 0)
		l := c.lock(t, "k", 30*sec)
		c.Inject(drivertest.Fault{Kind: drivertest.Delay, Op: drivertest.OpExtend, Delay: 15 * sec})
		advance(11 * sec)
		wantErr(t, l.Extend(t.Context(), 30*sec), dlm.ErrIndeterminate)
		advance(15 * sec)
		must(t, l.Err())
	})
}

// A backend returns the results of its working shards when the call ends.
func TestHangingShardCostsOnlyItsLocks(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := openVia(t, memlock.NewStore(), nil, func(b driver.Backend) driver.Backend {
			return drivertest.Intercept(b, drivertest.Hooks{Extend: func(ctx context.Context, batch []driver.Renewal) {
				b.Extend(ctx, batch)
				for i := range batch {
					if strings.HasPrefix(batch[i].Lease.Key, "down") {
						<-ctx.Done()
						batch[i].Err = ctx.Err()
					}
				}
			}})
		})
		var up []*dlm.Lock
		for i := range 300 {
			c.lock(t, fmt.Sprint("down", i), 30*sec)
			up = append(up, c.lockMany(t, fmt.Sprint("up", i, "/"), 2, 30*sec)...)
		}
		advance(time.Minute)
		if lost := countLost(up); lost > 0 {
			t.Errorf("%d locks on the working shard were lost", lost)
		}
	})
}

// serialStore serves one request at a time in order of arrival, like Redis, and also those
// whose caller has gone.
type serialStore struct {
	mu       sync.Mutex
	free     time.Time
	renewals int
}

func (s *serialStore) book(d time.Duration, renewals int) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.free, s.renewals = time.Now().Add(max(time.Until(s.free), 0)+d), s.renewals+renewals
	return time.Until(s.free)
}

func TestGuaranteeSlowStallUnderLoad(t *testing.T) {
	const managers, each = 20, 50
	for _, tt := range []struct {
		ttl, stall time.Duration
		percent    time.Duration // of the store's capacity that renewals use
	}{{45 * sec, 10 * sec, 50}, {30 * sec, 7500 * ms, 70}, {2 * time.Minute, 20 * sec, 80}} {
		t.Run(fmt.Sprint(tt), func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				store, server := memlock.NewStore(), new(serialStore)
				cost := tt.ttl / 3 * tt.percent / 100 / (managers * each)
				var locks []*dlm.Lock
				for i := range managers {
					c := openVia(t, store, nil, func(b driver.Backend) driver.Backend {
						return drivertest.Intercept(b, drivertest.Hooks{Extend: func(ctx context.Context, batch []driver.Renewal) {
							select {
							case <-time.After(server.book(cost*time.Duration(len(batch)), len(batch))):
							case <-ctx.Done():
							}
							b.Extend(ctx, batch)
						}})
					})
					locks = append(locks, c.lockMany(t, fmt.Sprint(i, "/"), each, tt.ttl)...)
					advance(tt.ttl / 3 / managers)
				}
				server.book(tt.stall, 0)
				advance(2 * tt.ttl)
				if lost := countLost(locks); lost > 0 {
					t.Errorf("%d of %d locks were lost", lost, len(locks))
				}
				// Two TTLs have at most seven regular rounds.
				server.mu.Lock()
				defer server.mu.Unlock()
				if server.renewals > 7*len(locks) {
					t.Errorf("the store got %d renewals for %d locks", server.renewals, len(locks))
				}
			})
		})
	}
}

func TestGuaranteeSlowAcquisitions(t *testing.T) {
	for _, latency := range []time.Duration{3 * sec, 4500 * ms, 7 * sec} {
		for name, fast := range map[string]time.Duration{"always slow": 0, "slow from the release on": 20 * sec} {
			t.Run(fmt.Sprint(latency, " ", name), func(t *testing.T) {
				if fast > 0 && latency > 3*sec {
					fast = 15 * sec // an unconfirmed hand-over may have only 3.5s for its renewal
				}
				bubble(t, func(t *testing.T) {
					store := memlock.NewStore()
					c, other := open(t, store, nil), open(t, store, nil)
					held := other.lock(t, "k", time.Hour)
					time.AfterFunc(20*sec, func() { _ = held.Release(t.Context()) })
					time.AfterFunc(fast, func() { c.Inject(drivertest.Fault{Kind: drivertest.Delay, Delay: latency}) })
					advance(0)
					waited, err := c.AcquireLock(t.Context(), "k", 30*sec)
					must(t, err)
					free := c.lock(t, "free", 30*sec)
					multi, err := dlm.TryMulti(t.Context(), c.Manager, []string{"a", "b"}, 30*sec)
					must(t, err)
					advance(time.Minute)
					must(t, errors.Join(waited.Release(t.Context()), free.Release(t.Context()), multi.Release(t.Context())))
				})
			})
		}
	}
}

// The store becomes slow while a lock is held, so only its renewals have shown that.
func TestSlowRenewalsLengthenOtherCalls(t *testing.T) {
	const delay = 6 * sec
	for name, call := range map[string]func(*client, *dlm.Lock) error{
		"Release": func(_ *client, l *dlm.Lock) error { return l.Release(context.Background()) },
		"Extend":  func(_ *client, l *dlm.Lock) error { return l.Extend(context.Background(), 30*sec) },
		"TryLock": func(c *client, _ *dlm.Lock) error {
			_, err := c.TryLock(context.Background(), "other", 30*sec)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := open(t, memlock.NewStore(), nil)
				l := c.lock(t, "k", 30*sec)
				slowness := c.Inject(drivertest.Fault{Kind: drivertest.Delay, Delay: delay})
				defer slowness.Remove()
				advance(10*sec + delay)
				start := time.Now()
				if err := call(c, l); err != nil {
					t.Fatal(err)
				}
				wantAt(t, "the response", start, time.Now(), delay)
			})
		})
	}
}

func TestChosenCallTimeoutIsNotDoubled(t *testing.T) {
	for timeout, second := range map[time.Duration]time.Duration{0: 10 * sec, 5 * sec: 5 * sec} {
		bubble(t, func(t *testing.T) {
			c := open(t, memlock.NewStore(), &dlm.LockConfig{CallTimeout: timeout})
			c.Inject(drivertest.Fault{Kind: drivertest.Hang})
			for _, want := range []time.Duration{5 * sec, second, second} {
				start := time.Now()
				_, err := c.GetLock(t.Context(), "k")
				wantErr(t, err, context.DeadlineExceeded)
				wantAt(t, "the timeout", start, time.Now(), want)
			}
		})
	}
}

type busyError struct{ wait time.Duration }

func (busyError) Error() string               { return "busy" }
func (busyError) Unwrap() error               { return driver.ErrNotApplied }
func (e busyError) RetryAfter() time.Duration { return e.wait }

// A new acquisition returns when the store asks it to. A waiter and a holder cannot.
func TestGuaranteeSlowPausesEndInTime(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var refusals atomic.Int64
		store := memlock.NewStore()
		c := openVia(t, store, nil, func(b driver.Backend) driver.Backend {
			return drivertest.Intercept(b, drivertest.Hooks{
				Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
					if refusals.Add(-1) >= 0 {
						return driver.Lease{}, busyError{time.Minute}
					}
					return b.Acquire(ctx, req)
				},
				Extend: func(ctx context.Context, batch []driver.Renewal) {
					b.Extend(ctx, batch)
					if refusals.Add(-1) >= 0 {
						batch[0].Err = busyError{time.Minute}
					}
				},
			})
		})
		dlm.NoJitter(c.Manager)
		start := time.Now()
		refusals.Store(1)
		l := c.lock(t, "k", 30*sec)
		wantAt(t, "the grant", start, time.Now(), time.Minute+50*ms)

		refusals.Store(1)
		advance(time.Minute)
		must(t, l.Release(t.Context()))

		start = time.Now()
		other := open(t, store, &dlm.LockConfig{AutoRenew: dlm.Off})
		other.lock(t, "held", 2*sec)
		time.AfterFunc(500*ms, func() { refusals.Store(1) })
		_, err := c.AcquireLock(t.Context(), "held", 30*sec)
		must(t, err)
		wantAt(t, "the waiter's grant", start, time.Now(), 2*sec)
	})
}

// A waiter whose refreshes fail is still notified, and must not sleep through its turn.
func TestNotificationEndsAWaitersBackoff(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var failing atomic.Bool
		store := memlock.NewStore()
		c := openVia(t, store, nil, func(b driver.Backend) driver.Backend {
			return drivertest.Intercept(b, drivertest.Hooks{
				Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
					if failing.Load() {
						return driver.Lease{}, driver.ErrNotApplied
					}
					return b.Acquire(ctx, req)
				},
			})
		})
		dlm.NoJitter(c.Manager)
		start := time.Now()
		held := open(t, store, nil).lock(t, "k", time.Minute)
		time.AfterFunc(sec, func() { failing.Store(true) })
		time.AfterFunc(6*sec, func() {
			failing.Store(false)
			if err := held.Release(t.Context()); err != nil {
				t.Error(err)
			}
		})
		_, err := c.AcquireLock(t.Context(), "k", time.Minute)
		must(t, err)
		wantAt(t, "the grant", start, time.Now(), 6*sec)
	})
}

// The end of a wait interrupts its last request, which must not hide why the others failed.
func TestErrorNamesTheFailureBeforeATimeout(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var calls atomic.Int64
		c := openVia(t, memlock.NewStore(), nil, func(b driver.Backend) driver.Backend {
			return drivertest.Intercept(b, drivertest.Hooks{
				Acquire: func(ctx context.Context, _ driver.Request) (driver.Lease, error) {
					if calls.Add(1) == 1 {
						return driver.Lease{}, errors.New("too many clients")
					}
					<-ctx.Done()
					return driver.Lease{}, ctx.Err()
				},
			})
		})
		ctx, cancel := context.WithTimeout(t.Context(), sec)
		defer cancel()
		_, err := c.AcquireLock(ctx, "k", time.Minute)
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "too many clients") {
			t.Errorf("got %v, want a timeout that names the first failure", err)
		}
	})
}

func TestListingsTakeTurns(t *testing.T) {
	bubble(t, func(t *testing.T) {
		start, c := time.Now(), open(t, memlock.NewStore(), nil)
		c.Inject(drivertest.Fault{Kind: drivertest.Delay, Op: drivertest.OpList, Delay: sec})
		ctx, cancel := context.WithTimeout(t.Context(), 10500*ms)
		defer cancel()
		var completed, notSent atomic.Int64
		var callers sync.WaitGroup
		for range 100 {
			callers.Go(func() {
				if _, err := c.ListLocks(ctx, "", "", 0); err == nil {
					completed.Add(1)
				} else if errors.Is(err, dlm.ErrNotApplied) && errors.Is(err, context.DeadlineExceeded) {
					notSent.Add(1)
				}
			})
		}
		callers.Wait()
		wantAt(t, "the last return", start, time.Now(), 10500*ms)
		if completed.Load() != 20 || notSent.Load() == 0 {
			t.Errorf("%d listings completed and %d were not sent, want 20 and most others", completed.Load(), notSent.Load())
		}
	})
}

// Each manager has its own interval, so their renewals drift apart however many locks they hold.
func TestManagersThatStartTogetherSpreadOut(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const managers = 50
		store := memlock.NewStore()
		var clients []*client
		for i := range managers {
			clients = append(clients, open(t, store, nil))
			clients[i].lockMany(t, fmt.Sprint(i, "/"), 20, 30*sec)
		}
		advance(101 * sec)
		bySecond := make(map[int64]int)
		for _, c := range clients {
			bySecond[c.events.of(dlm.EventExtended)[10*20-1].Time.Unix()]++
		}
		for _, n := range bySecond {
			if n > managers/2 { // a tenth is expected; this many have a chance below one in a billion
				t.Errorf("%d of %d managers made their tenth renewal in the same second", n, managers)
			}
		}
	})
}
