package cas_test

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
	"github.com/go-dlm/dlm/driver/cas"
	"github.com/go-dlm/dlm/internal/longtest"
)

func TestWaitersAreServedInOrderOnASlowStore(t *testing.T) {
	t.Parallel()
	for name, how := range slownesses {
		for _, start := range []string{"before it is slow", "while it is slow"} {
			t.Run(name+"/"+start, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					n := newNetwork()
					first, err := n.manager(t).TryLock(t.Context(), "k", slowTTL)
					if err != nil {
						t.Fatal(err)
					}
					if start == "while it is slow" {
						n.how.Store(&how)
					}
					var order []int
					var handOvers time.Duration
					released := make(chan time.Time, 1)
					var waiters sync.WaitGroup
					for i := range 6 {
						m := n.manager(t)
						waiters.Go(func() {
							lock, err := m.AcquireLock(t.Context(), "k", slowTTL)
							if err != nil {
								t.Error(err)
								return
							}
							handOvers += time.Since(<-released)
							order = append(order, i)
							time.Sleep(time.Duration(i) * 5 * time.Second)
							released <- time.Now()
							if err := lock.Release(t.Context()); err != nil {
								t.Error(err)
							}
						})
						time.Sleep(time.Second)
					}
					n.how.Store(&how)
					time.Sleep(90 * time.Second)
					released <- time.Now()
					if err := first.Release(t.Context()); err != nil {
						t.Error(err)
					}
					waiters.Wait()
					// A release takes up to four requests if it needs new tokens, and the heir three.
					mean := handOvers / 6
					t.Log("a hand-over took", mean)
					if mean > 7*3*time.Second {
						t.Errorf("a hand-over took %v on average", mean)
					}
					if !slices.IsSorted(order) {
						t.Errorf("they were served as %v", order)
					}
				})
			})
		}
	}
}

// reportsRefusals reports when the store has refused an owner for the first time.
type reportsRefusals struct {
	*cas.Backend
	first chan struct{}
	seen  sync.Map
}

func (r *reportsRefusals) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	lease, err := r.Backend.Acquire(ctx, req)
	if errors.Is(err, driver.ErrHeld) {
		if _, seen := r.seen.LoadOrStore(req.Owner, true); !seen {
			r.first <- struct{}{}
		}
	}
	return lease, err
}

// Each waiter starts when the one before has been refused, which may be without a ticket.
func TestWaitersOfFewManagersAreServedInOrder(t *testing.T) {
	t.Parallel()
	for _, roundTrip := range []time.Duration{100 * time.Millisecond, 200 * time.Millisecond, 800 * time.Millisecond} {
		t.Run(roundTrip.String(), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newServer()
				holder := s.open(t)
				lease := acquire(t, holder, "k", "holder", time.Hour)
				refused := make(chan struct{})
				var managers []*dlm.Manager
				for range 3 {
					b := open(t, watching{&conn{server: s, delay: roundTrip / 2}}, cas.Options{})
					managers = append(managers, manage(t, &reportsRefusals{Backend: b, first: refused}))
				}
				served := make(chan int)
				waiters := longtest.Pick(15, 50)
				for i := range waiters {
					go func() {
						lock, err := managers[i%3].AcquireLock(t.Context(), "k", slowTTL)
						served <- i
						if err != nil {
							t.Error(err)
							return
						}
						_ = lock.Release(t.Context()) // the next waiter shows that it succeeds
					}()
					<-refused
				}
				time.Sleep(10 * time.Second)
				release(t, holder, lease)
				var order []int
				for range waiters {
					order = append(order, <-served)
				}
				if !slices.IsSorted(order) {
					t.Errorf("they were served as %v", order)
				}
			})
		})
	}
}

// With one other client, it sleeps for at most five attempts' time, however often it has lost.
func TestUnluckyWaiterKeepsTrying(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const losses, attempt = 20, time.Millisecond
		c, lost := &conn{server: newServer()}, 0
		acquire(t, c.open(t), "k", "holder", time.Hour)
		c.onPut = func(_ cas.Write, send func() (cas.Record, error)) (cas.Record, error) {
			if lost == losses {
				return send()
			}
			lost++
			time.Sleep(attempt)
			return cas.Record{}, cas.ErrConflict
		}
		began := time.Now()
		_, err := enqueue(t.Context(), open(t, c, cas.Options{}), "waiter")
		if took := time.Since(began); !errors.Is(err, driver.ErrHeld) || took > losses*6*attempt {
			t.Errorf("it returned %v after %v", err, took)
		}
	})
}

func TestBusyKeyServesEveryClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork()
		n.how.Store(&slowness{beforeWrite: time.Millisecond, response: 300 * time.Microsecond})
		turns := make([]int, 16)
		var total atomic.Int32
		var clients sync.WaitGroup
		for i := range turns {
			m := n.manager(t)
			clients.Go(func() {
				for total.Load() < 160 {
					lock, err := m.AcquireLock(t.Context(), "k", slowTTL)
					if err == nil {
						turns[i]++
						total.Add(1)
						time.Sleep(time.Millisecond)
						err = lock.Release(t.Context())
					}
					if err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		clients.Wait()
		t.Log(turns)
		if slices.Min(turns) < 5 {
			t.Errorf("a client had under half of its share: %v", turns)
		}
	})
}
