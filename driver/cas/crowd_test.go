package cas_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
	"github.com/go-dlm/dlm/internal/longtest"
)

func manage(t *testing.T, b driver.Backend) *dlm.Manager {
	t.Helper()
	m, err := dlm.NewManager(b, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = m.Close(context.Background()) })
	return m
}

func enqueue(ctx context.Context, b driver.Backend, owner string) (driver.Lease, error) {
	req := request("k", owner, time.Minute)
	req.Enqueue = true
	return b.Acquire(ctx, req)
}

// A client that writes without a break wins every race against a slower holder.
func TestDistantHolderOutlastsBusyClient(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name           string
		limit, callers int
		moved          bool // the holder acquired through the busy client
	}{{"waiter", 1, 1, false}, {"moved holder", 1, 1, true}, {"other permits", 9, 4, false}, {"hand-overs", 2, 20, false}} {
		for _, ttl := range []time.Duration{2 * time.Second, 8 * time.Second} {
			t.Run(fmt.Sprint(tt.name, "/", ttl), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := newServer()
					busy := open(t, &conn{server: s, delay: 20 * time.Millisecond}, cas.Options{})
					distant := open(t, &conn{server: s, delay: 50 * time.Millisecond}, cas.Options{})
					first, req := distant, driver.Request{Key: "k", Owner: "holder", TTL: ttl, Limit: tt.limit, Enqueue: true}
					if tt.moved {
						first = busy
					}
					renewed := time.Now()
					lease, err := first.Acquire(t.Context(), req)
					if err == nil {
						renewed, err = time.Now(), extend(t.Context(), distant, lease)
					}
					ctx, stop := context.WithCancel(t.Context())
					var callers sync.WaitGroup
					for i := range tt.callers {
						callers.Go(func() {
							time.Sleep(time.Duration(i) * 30 * time.Millisecond)
							req := driver.Request{Key: "k", Owner: fmt.Sprint(i), TTL: time.Minute, Limit: tt.limit, Enqueue: true}
							for ctx.Err() == nil {
								if _, err := busy.Acquire(ctx, req); err == nil || tt.limit == 1 {
									_ = busy.Release(ctx, driver.Lease{Key: "k", Owner: req.Owner})
								}
							}
						})
					}
					for i := 0; i < 3 && err == nil; i++ { // as a manager renews
						time.Sleep(time.Until(renewed.Add(ttl / 3)))
						inTime, cancel := context.WithDeadline(ctx, renewed.Add(ttl))
						renewed, err = time.Now(), extend(inTime, distant, lease)
						cancel()
					}
					stop()
					if callers.Wait(); err != nil {
						t.Error(err)
					}
				})
			})
		}
	}
}

// They confirm their hand-overs at the same moment, and then renew together.
func TestManyReadersKeepTheirLocks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		writer := s.open(t)
		lease := acquire(t, writer, "k", "writer", time.Minute)
		var readers sync.WaitGroup
		for range longtest.Pick(20, 100) {
			m := manage(t, open(t, &conn{server: s, delay: 5 * time.Millisecond}, cas.Options{PollInterval: time.Second}))
			readers.Go(func() {
				lock, err := m.Acquire(t.Context(), "k", 15*time.Second, &dlm.AcquireOptions{Shared: true})
				if err == nil {
					time.Sleep(20 * time.Second)
					err = lock.Release(t.Context())
				}
				if err != nil {
					t.Error(err)
				}
			})
		}
		time.Sleep(5 * time.Second)
		release(t, writer, lease)
		readers.Wait()
	})
}

func TestDistantReaderSeesShortHandOver(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		holder, last := s.open(t), s.open(t)
		lease, woken := acquire(t, holder, "k", "a", time.Minute), make(chan time.Time, 2)
		go func() { _ = last.Listen(t.Context(), "m", func(driver.Event) { woken <- time.Now() }) }()
		<-woken
		for i := range 31 {
			b, req := last, driver.Request{Key: "k", Owner: fmt.Sprint(i), TTL: 600 * time.Millisecond, Mode: driver.Shared, Limit: 1, Enqueue: true, Manager: "m"}
			if i < 30 {
				b = s.open(t)
			}
			_, _ = b.Acquire(t.Context(), req)
		}
		start := time.Now()
		release(t, holder, lease)
		if took := (<-woken).Sub(start); took != 200*time.Millisecond {
			t.Errorf("the last reader was woken after %v", took)
		}
	})
}

// A rival's write comes between each read and write of the waiter, for a minute.
func TestWaiterThatLosesEveryRaceDoesNotFail(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		rival, end := s.open(t), time.Now().Add(time.Minute)
		lease := acquire(t, rival, "k", "rival", time.Minute)
		backend := open(t, &conn{server: s, delay: 50 * time.Millisecond, onPut: func(_ cas.Write, send func() (cas.Record, error)) (cas.Record, error) {
			if lease.TTL = time.Until(end); lease.TTL > 0 {
				_ = extend(context.Background(), rival, lease)
			}
			return send()
		}}, cas.Options{})
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, err := enqueue(ctx, backend, "waiter")
		if held, ok := errors.AsType[*driver.HeldError](err); !ok || held.Ticket != 0 || held.Position != 2 {
			t.Errorf("Acquire: %#v", err)
		}
		m, err := dlm.NewManager(backend, &dlm.LockConfig{MaxRetries: 1})
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close(t.Context())
		if _, err := m.AcquireLock(t.Context(), "k", time.Minute); err != nil || time.Now().Before(end) {
			t.Errorf("AcquireLock returned %v early: %v", time.Until(end), err)
		}
	})
}

func TestSlowWaiterGetsItsTicket(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &conn{server: newServer(), delay: 300 * time.Millisecond}
		holder := c.open(t)
		lease := acquire(t, holder, "k", "a", time.Minute)
		c.onPut = func(_ cas.Write, send func() (cas.Record, error)) (cas.Record, error) {
			c.onPut = nil
			_ = extend(t.Context(), holder, lease)
			return send()
		}
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, err := enqueue(ctx, open(t, c, cas.Options{}), "waiter")
		if held, ok := errors.AsType[*driver.HeldError](err); !ok || held.Ticket == 0 {
			t.Errorf("Acquire: %#v", err)
		}
	})
}

func TestPollAfterResizeWritesNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		b := s.open(t)
		permit := func(owner string, limit int) driver.Request {
			return driver.Request{Key: "k", Owner: owner, TTL: time.Minute, Limit: limit, Enqueue: true}
		}
		for _, owner := range []string{"a", "b", "c", "waiter"} {
			_, _ = b.Acquire(t.Context(), permit(owner, 3))
		}
		_, _ = b.Resize(t.Context(), permit("resizer", 2), 3)
		_, before := s.count()
		_, err := b.Acquire(t.Context(), permit("waiter", 3))
		if _, after := s.count(); after != before || !errors.Is(err, driver.ErrHeld) {
			t.Errorf("the poll made %d writes: %v", after-before, err)
		}
	})
}

// overloaded is a connection to a store that all clients wait for in one line, both for
// their requests and for the responses.
type overloaded struct {
	*conn
	line chan struct{}
}

func (o overloaded) wait() {
	o.line <- struct{}{}
	time.Sleep(30 * time.Millisecond)
	<-o.line
}

func (o overloaded) Get(ctx context.Context, key string) (cas.Record, error) {
	o.wait()
	defer o.wait()
	return o.conn.Get(ctx, key)
}

func (o overloaded) Put(ctx context.Context, version string, w cas.Write) (cas.Record, error) {
	o.wait()
	defer o.wait()
	return o.conn.Put(ctx, version, w)
}

// The waiters make a request take about a second.
func TestHolderOutlastsWaitersOnOverloadedStore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := overloaded{&conn{server: newServer()}, make(chan struct{}, 1)}
		client := func() *dlm.Manager { return manage(t, open(t, store, cas.Options{PollInterval: time.Second})) }
		lock, err := client().TryLock(t.Context(), "k", 10*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var waiters sync.WaitGroup
		for range 22 {
			m := client()
			waiters.Go(func() {
				for ctx.Err() == nil && lock.Err() == nil {
					_, _ = m.AcquireLock(ctx, "k", 10*time.Second) // it may time out
				}
			})
		}
		waiters.Wait()
		if err := lock.Err(); err != nil {
			t.Error(err)
		}
	})
}

func TestCrowdIsServedInOrderAndWritesLittle(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		waiters, clients int
		watch            bool
		maxWrites        int // in 20s, with the holder's 20
	}{
		{longtest.Pick(40, 100), longtest.Pick(40, 100), false, 200},
		{longtest.Pick(20, 100), longtest.Pick(20, 100), true, 200},
		{40, 1, true, 60}, // 200 if each waiter wrote for itself
	} {
		t.Run(fmt.Sprintf("%+v", tt), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newServer()
				client := func() *dlm.Manager {
					c := &conn{server: s, delay: 5 * time.Millisecond}
					if tt.watch {
						return manage(t, open(t, watching{c}, cas.Options{}))
					}
					return manage(t, open(t, c, cas.Options{PollInterval: 200 * time.Millisecond}))
				}
				holder := client()
				lock, err := holder.TryLock(t.Context(), "k", 3*time.Second)
				if err != nil {
					t.Fatal(err)
				}
				var waiters sync.WaitGroup
				served := make(chan string, tt.waiters)
				for range tt.clients {
					m := client()
					for range tt.waiters / tt.clients {
						waiters.Go(func() {
							lock, err := m.AcquireLock(t.Context(), "k", 30*time.Second)
							if err == nil {
								served <- lock.Value
								err = lock.Release(t.Context())
							}
							if err != nil {
								t.Error(err)
							}
						})
					}
				}
				time.Sleep(15 * time.Second)
				info, err := s.open(t).Inspect(t.Context(), "k")
				if err != nil || len(info.Waiters) != tt.waiters {
					t.Errorf("%d are in the queue: %v", len(info.Waiters), err)
				}
				_, before := s.count()
				time.Sleep(20 * time.Second)
				_, after := s.count()
				if t.Logf("%d writes", after-before); after-before > tt.maxWrites {
					t.Errorf("%d writes, want at most %d", after-before, tt.maxWrites)
				}
				if err := lock.Release(t.Context()); err != nil {
					t.Error(err)
				}
				waiters.Wait()
				close(served)
				for i, w := range info.Waiters {
					if owner := <-served; owner != w.Owner {
						t.Fatalf("turn %d went to %s, want %s", i, owner, w.Owner)
					}
				}
			})
		})
	}
}

func TestDeadWaitersLapseTogether(t *testing.T) {
	t.Parallel()
	const window = 10 * time.Second
	for dead, want := range map[int]time.Duration{1: window, 16: window, 70: 3 * window} {
		t.Run(fmt.Sprint(dead), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newServer()
				holder, live := s.open(t), s.open(t)
				lease := acquire(t, holder, "k", "a", time.Minute)
				for i := range dead {
					if _, err := enqueue(t.Context(), s.open(t), fmt.Sprint(i)); !errors.Is(err, driver.ErrHeld) {
						t.Fatal(err)
					}
				}
				release(t, holder, lease)
				start := time.Now()
				for _, err := enqueue(t.Context(), live, "live"); err != nil; _, err = enqueue(t.Context(), live, "live") {
					time.Sleep(window / 4)
				}
				if took := time.Since(start); took > want || took < window {
					t.Errorf("the live waiter was served after %v, want %v", took, want)
				}
			})
		})
	}
}

func TestFullRecordStillWorks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const limit = 4096
		s := newServer()
		b := open(t, &conn{server: s, onPut: func(w cas.Write, send func() (cas.Record, error)) (cas.Record, error) {
			if len(w.Data) > limit {
				t.Errorf("a record has %d bytes", len(w.Data))
			}
			return send()
		}}, cas.Options{MaxRecordSize: limit})
		lease := acquire(t, b, "k", "a", dlm.MaxTTL)
		var owners []string
		for err := driver.ErrHeld; errors.Is(err, driver.ErrHeld); {
			owners = append(owners, strings.Repeat("\x00", len(owners)+1))
			if _, err = enqueue(t.Context(), b, owners[len(owners)-1]); !errors.Is(err, driver.ErrHeld) &&
				(!errors.Is(err, driver.ErrNotApplied) || !strings.Contains(err.Error(), "4096 bytes has no room")) {
				t.Fatal(err)
			}
		}
		if isFree(t, b) {
			t.Error("the key is free")
		}
		release(t, b, lease)
		for owner := range slices.Values(owners[:len(owners)-1]) {
			release(t, b, acquire(t, b, "k", owner, time.Minute))
		}
	})
}
