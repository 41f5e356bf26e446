package cas_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
	"github.com/go-dlm/dlm/internal/backend/task"
)

const slowTTL = 30 * time.Second

// slowness is how long requests take to be applied, and their responses to arrive.
type slowness struct{ beforeWrite, response time.Duration }

var slownesses = map[string]slowness{
	"slow writes":    {beforeWrite: 3 * time.Second}, // as behind a dead admission webhook
	"slow responses": {response: 3 * time.Second},
}

// slow is a connection with a slowness. It drops as many requests as drop says.
type slow struct {
	*conn
	slowness
	drop *atomic.Int32
}

func newSlow(s *server, how slowness) slow { return slow{&conn{server: s}, how, new(atomic.Int32)} }

func (s slow) pass(ctx context.Context, before time.Duration, request func() (cas.Record, error)) (cas.Record, error) {
	if s.drop.Add(-1) >= 0 {
		before = time.Hour
	}
	if err := task.Sleep(ctx, before); err != nil {
		return cas.Record{}, err
	}
	rec, err := request()
	if err := task.Sleep(ctx, s.response); err != nil {
		return cas.Record{}, err
	}
	return rec, err
}

func (s slow) Get(ctx context.Context, key string) (cas.Record, error) {
	return s.pass(ctx, 0, func() (cas.Record, error) { return s.conn.Get(ctx, key) })
}

func (s slow) Put(ctx context.Context, version string, w cas.Write) (cas.Record, error) {
	return s.pass(ctx, s.beforeWrite, func() (cas.Record, error) { return s.conn.Put(ctx, version, w) })
}

// within makes a call with a timeout.
func within(t *testing.T, d time.Duration, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	return call(ctx)
}

// A new key takes five requests, which is more than one call's time.
func TestRetryContinuesWhereTheCallStopped(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]time.Duration{"slow writes": 9 * time.Second, "slow responses": 18 * time.Second} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, began := newServer(), time.Now()
				b := open(t, newSlow(s, slownesses[name]), cas.Options{})
				for err := context.DeadlineExceeded; err != nil && time.Since(began) < time.Minute; {
					err = within(t, 4900*time.Millisecond, func(ctx context.Context) error {
						_, err := b.Acquire(ctx, request("k", "a", slowTTL))
						return err
					})
				}
				if _, writes := s.count(); time.Since(began) != want || writes != 3 {
					t.Errorf("it took %v and %d writes, want %v and 3", time.Since(began), writes, want)
				}
			})
		})
	}
}

// The holders watch their margin as dlm run does, which stops its command with a third of
// the time left.
func TestSlowStoreServesHoldersAndWaiters(t *testing.T) {
	t.Parallel()
	for name, how := range slownesses {
		for _, clients := range []int{2, 5} {
			t.Run(fmt.Sprint(name, "/", clients), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					const hold, handOver = 70 * time.Second, 40 * time.Second
					s := newServer()
					ctx, cancel := context.WithTimeout(t.Context(), time.Duration(clients)*(hold+handOver))
					defer cancel()
					var running sync.WaitGroup
					for range clients {
						m := manage(t, open(t, newSlow(s, how), cas.Options{}))
						running.Go(func() {
							if err := holdFor(ctx, m, hold); err != nil {
								t.Error(err)
							}
						})
						time.Sleep(20 * time.Second)
					}
					running.Wait()
				})
			})
		}
	}
}

func holdFor(ctx context.Context, m *dlm.Manager, d time.Duration) error {
	lock, err := m.AcquireLock(ctx, "k", slowTTL)
	if err != nil {
		return err
	}
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if left := time.Until(lock.Deadline()); left < slowTTL/3 {
			return fmt.Errorf("%v after the grant, only %v were left", time.Since(lock.AcquiredAt), left)
		}
	}
	return lock.Release(ctx)
}

func TestRepeatedRenewal(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		response time.Duration
		drop     int32
		want     time.Duration
	}{
		"the first counts if it is slow": {response: 12 * time.Second, want: 12 * time.Second},
		"the second passes the first":    {drop: 1, want: 5 * time.Second},
		"the third passes both":          {drop: 2, want: 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := newSlow(newServer(), slowness{})
				b := open(t, &store, cas.Options{})
				lease, began := acquire(t, b, "k", "a", time.Minute), time.Now()
				store.response = tt.response
				store.drop.Store(tt.drop)
				ctx, cancel := context.WithCancel(t.Context())
				var repeats sync.WaitGroup
				for i := range 2 {
					repeats.Go(func() {
						if task.Sleep(ctx, time.Duration(i+1)*5*time.Second) == nil {
							_ = extend(ctx, b, lease)
						}
					})
				}
				err := within(t, slowTTL, func(ctx context.Context) error { return extend(ctx, b, lease) })
				if took := time.Since(began); err != nil || took != tt.want {
					t.Errorf("the first call returned %v after %v, want %v", err, took, tt.want)
				}
				cancel()
				repeats.Wait()
			})
		})
	}
}

// A new key's fifth request grants it, and is sent after 12s.
func TestTimedOutCallSaysWhetherItWasSent(t *testing.T) {
	t.Parallel()
	for timeout, sent := range map[time.Duration]bool{time.Second: false, 11 * time.Second: false, 13 * time.Second: true} {
		synctest.Test(t, func(t *testing.T) {
			s := newServer()
			b := open(t, newSlow(s, slownesses["slow responses"]), cas.Options{})
			err := within(t, timeout, func(ctx context.Context) error {
				_, err := b.Acquire(ctx, request("k", "a", slowTTL))
				return err
			})
			time.Sleep(10 * time.Second)
			if free := isFree(t, s.open(t)); errors.Is(err, driver.ErrNotApplied) == sent || free == sent {
				t.Errorf("after %v: %v; the key is free: %t", timeout, err, free)
			}
		})
	}
}

func TestSlowStoreRenewsManyLocks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newSlow(newServer(), slowness{})
		b := open(t, &store, cas.Options{})
		batch := make([]driver.Renewal, 256)
		for i := range batch {
			batch[i].Lease = acquire(t, b, fmt.Sprint(i), "a", slowTTL)
		}
		store.response = 3 * time.Second
		began := time.Now()
		b.Extend(t.Context(), batch)
		if took := time.Since(began); took != 6750*time.Millisecond {
			t.Errorf("it took %v", took)
		}
	})
}

func TestSlowKeyDoesNotHoldBackTheOthersResults(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &conn{server: newServer()}
		b, began := open(t, c, cas.Options{}), time.Now()
		batch := []driver.Renewal{{Lease: acquire(t, b, "fast", "a", slowTTL)}, {Lease: acquire(t, b, "slow", "a", time.Hour)}}
		c.onPut = func(w cas.Write, send func() (cas.Record, error)) (cas.Record, error) {
			if w.Key == "slow" {
				time.Sleep(time.Minute)
			}
			return send()
		}
		b.Extend(t.Context(), batch)
		if took := time.Since(began); took != 29399*time.Millisecond || batch[0].Err != nil || batch[1].Err == nil {
			t.Errorf("after %v: %v and %v", took, batch[0].Err, batch[1].Err)
		}
		time.Sleep(time.Minute)
	})
}

// The store serves one request in 60ms, so the flood's requests would queue for a minute.
func TestFloodDoesNotStarveRenewals(t *testing.T) {
	t.Parallel()
	for name, flood := range map[string]func(context.Context, *dlm.Manager, string) error{
		"acquisitions": func(ctx context.Context, m *dlm.Manager, key string) error {
			lock, err := m.TryLock(ctx, key, slowTTL)
			if err != nil {
				return err
			}
			return lock.Release(ctx)
		},
		"reads": func(ctx context.Context, m *dlm.Manager, key string) error {
			_, err := m.GetLock(ctx, key)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := manage(t, open(t, overloaded{&conn{server: newServer()}, make(chan struct{}, 1)}, cas.Options{}))
				lock, err := m.TryLock(t.Context(), "held", slowTTL)
				if err != nil {
					t.Fatal(err)
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				var callers sync.WaitGroup
				var served atomic.Int32
				for i := range 1000 {
					callers.Go(func() {
						for time.Sleep(time.Duration(i) * 5 * time.Millisecond); ctx.Err() == nil; {
							if flood(ctx, m, fmt.Sprint(i)) == nil {
								served.Add(1)
							}
						}
					})
				}
				callers.Wait()
				if lock.Err() != nil || served.Load() < 100 {
					t.Errorf("%d calls were served, and the lock's error is %v", served.Load(), lock.Err())
				}
				t.Log(served.Load(), "calls were served")
			})
		})
	}
}

func TestOneSlowWriteDoesNotCostTheTicket(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		holder := manage(t, s.open(t))
		if _, err := holder.TryLock(t.Context(), "k", 15*time.Second); err != nil {
			t.Fatal(err)
		}
		var once sync.Once
		waiter := manage(t, open(t, &conn{server: s, onPut: func(_ cas.Write, send func() (cas.Record, error)) (cas.Record, error) {
			rec, err := send()
			once.Do(func() { time.Sleep(4900 * time.Millisecond) })
			return rec, err
		}}, cas.Options{}))
		go func() { _, _ = waiter.AcquireLock(t.Context(), "k", slowTTL) }()
		time.Sleep(2 * time.Minute)
		if info, err := holder.GetLock(t.Context(), "k"); err != nil || len(info.Waiters) != 1 {
			t.Errorf("got %+v, %v, want a waiter", info, err)
		}
	})
}
