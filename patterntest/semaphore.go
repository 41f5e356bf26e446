package patterntest

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/longtest"
)

var semaphoreCases = []testCase{
	{"NoMoreThanItsCapacity", noMoreThanItsCapacity},
	{"InOrderOfArrival", permitsInOrderOfArrival},
	{"PermitOfTheDead", permitOfTheDead},
	{"CapacityDisagreement", capacityDisagreement},
	{"Resize", resize},
	{"ResizeInUse", resizeInUse},
	{"Usage", usage},
	{"CancelledWaiters", cancelledPermitWaiters},
	{"Reentry", permitReentry},
	{"TokensRise", permitTokensRise},
}

// semaphores runs the cases, or checks the refusal.
func semaphores(t *testing.T, cfg *Config) {
	runIfSupported(t, cfg, semaphoreCases, func(s *stage, c *client) bool {
		supported := c.Properties().Permits
		if _, err := dlm.NewDistributedSemaphore(c.OptionsManager, "s", 1); !supported && !errors.Is(err, errors.ErrUnsupported) {
			s.Errorf("a semaphore on a store without permits: %v", err)
		}
		return supported
	})
}

// semaphore returns the semaphore that the cases use.
func (s *stage) semaphore(c *client, capacity int) *dlm.Semaphore {
	s.Helper()
	sem, err := dlm.NewDistributedSemaphore(c.OptionsManager, "s", capacity)
	if err != nil {
		s.Fatal(err)
	}
	return sem
}

func noMoreThanItsCapacity(s *stage) {
	const capacity, workers, rounds = 3, 3, 4
	c := s.open(nil)
	var held []*dlm.Lock
	for range capacity {
		held = append(held, s.take(s.semaphore(c, capacity).TryAcquire))
	}
	s.refused("a permit beyond the capacity", s.semaphore(c, capacity).TryAcquire)
	for _, l := range held {
		s.release(l)
	}

	var inside atomic.Int32
	var group sync.WaitGroup
	for range 3 {
		sem := s.semaphore(s.open(nil), capacity)
		for range workers {
			group.Go(func() {
				for range rounds {
					l, err := sem.Acquire(s.ctx, ttl)
					if err != nil {
						s.Error(err)
						return
					}
					if n := inside.Add(1); n > capacity {
						s.Errorf("%d callers hold a semaphore of %d permits", n, capacity)
					}
					time.Sleep(time.Millisecond) // lets other callers contend
					if err := l.Err(); err != nil {
						s.Error(err)
					}
					inside.Add(-1)
					if err := l.Release(s.ctx); err != nil {
						s.Error(err)
						return
					}
				}
			})
		}
	}
	group.Wait()
	s.free(c, "s")
}

func permitsInOrderOfArrival(s *stage) {
	a, b := s.open(nil), s.open(nil)
	if !a.Properties().FairQueue {
		return
	}
	sems := []*dlm.Semaphore{s.semaphore(a, 2), s.semaphore(b, 2)}
	inside := []*dlm.Lock{s.take(sems[0].Acquire), s.take(sems[1].Acquire)}
	var waiting []*pending[*dlm.Lock]
	for i := range 5 {
		waiting = append(waiting, s.wait([]*client{a, b}[i%2], sems[i%2].Acquire))
	}
	s.refused("a permit while others wait", sems[0].TryAcquire)
	_ = giveUp(s, waiting[2])
	waiting = append(waiting[:2], waiting[3:]...)
	for i, p := range waiting {
		s.release(inside[i])
		inside = append(inside, await(s, "the next in the queue", p))
		for _, later := range waiting[i+1:] {
			still(s, "a later waiter", later)
		}
	}
	s.release(inside[len(waiting)], inside[len(waiting)+1])
	s.free(a, "s")
}

func permitOfTheDead(s *stage) {
	dead, c := s.open(&dlm.LockConfig{AutoRenew: dlm.Off}), s.open(nil)
	if !s.lapses(c) {
		return
	}
	kept := s.take(s.semaphore(c, 2).Acquire)
	abandoned, err := s.semaphore(dead, 2).Acquire(s.ctx, lapse)
	if err != nil {
		s.Fatal(err)
	}
	next, err := s.semaphore(c, 2).Acquire(s.ctx, ttl)
	if err != nil {
		s.Fatalf("the permit did not come back: %v", err)
	}
	s.wantTakeover(abandoned)
	if err := abandoned.Err(); !errors.Is(err, dlm.ErrLost) {
		s.Errorf("the permit was granted again while its holder's Err is %v, want ErrLost", err)
	}
	if next.Token <= abandoned.Token {
		s.Errorf("token %d is not above the previous token %d", next.Token, abandoned.Token)
	}
	s.refused("the live holder's permit", s.semaphore(c, 2).TryAcquire)
	s.release(kept, next)
	s.free(c, "s")
}

// disagrees checks that an acquisition is refused with both capacities.
func (s *stage) disagrees(want, have int, a acquire) {
	s.Helper()
	l, err := a(s.ctx, ttl)
	limit, ok := errors.AsType[*dlm.LimitError](err)
	if !ok || limit.Want != want || limit.Have != have || !errors.Is(err, dlm.ErrInvalid) {
		s.Fatalf("capacity %d on a semaphore of %d returned %v, %v; want a LimitError", want, have, l, err)
	}
}

func capacityDisagreement(s *stage) {
	a, b := s.open(nil), s.open(nil)
	three := s.semaphore(a, 3)
	held := s.take(three.Acquire)
	for _, other := range []int{1, 2, 5} {
		sem := s.semaphore(b, other)
		s.disagrees(other, 3, sem.Acquire)
		s.disagrees(other, 3, sem.TryAcquire)
	}
	// The refused requests changed nothing.
	same := s.take(s.semaphore(b, 3).TryAcquire)
	s.release(held, same)
	s.free(b, "s")
}

func resize(s *stage) {
	a, b := s.open(nil), s.open(nil)
	old := 5
	if a.Properties().Resize {
		old = 1 // a capacity of 1 cannot be changed while in use
	}
	former, two := s.semaphore(a, old), s.semaphore(b, 2)
	held := s.take(former.Acquire)
	try := func() *pending[*dlm.Lock] {
		p := begin(s, func(ctx context.Context) (*dlm.Lock, error) { return two.Resize(ctx, ttl) })
		select {
		case <-b.failed: // it has seen the disagreement
		case <-s.ctx.Done():
			s.Fatal("timed out waiting for the first attempt of Resize")
		}
		still(s, "Resize while the old capacity is in use", p)
		return p
	}
	err := giveUp(s, try())
	if limit, ok := errors.AsType[*dlm.LimitError](err); !ok || limit.Have != old {
		s.Errorf("the cancelled Resize returned %v, want a LimitError with the old capacity", err)
	}
	p := try()
	s.release(held)
	nextWithin(s, time.Second, "the next attempt of Resize", p.done)
	first := await(s, "the first permit of the new capacity", p)
	s.disagrees(old, 2, former.Acquire)
	second := s.take(two.TryAcquire)
	s.refused("the third of two", two.TryAcquire)
	s.release(first, second)
	s.free(a, "s")
}

func resizeInUse(s *stage) {
	a, b := s.open(nil), s.open(nil)
	if !a.Properties().Resize {
		return
	}
	two, three := s.semaphore(a, 2), s.semaphore(b, 3)
	first, second := s.take(two.Acquire), s.take(two.Acquire)
	next, last := s.wait(a, two.Acquire), s.wait(a, two.Acquire)
	p := s.wait(b, three.Resize)
	third := await(s, "a waiter's permit after the capacity was raised", next)
	s.disagrees(2, 3, two.Acquire)
	s.refused("a permit while others wait", three.TryAcquire)
	still(s, "the second waiter", last)
	s.release(first)
	fourth := await(s, "the next waiter", last)
	still(s, "the caller of Resize", p)
	s.release(second)
	s.release(await(s, "the caller of Resize", p), third, fourth)
	s.free(a, "s")
}

// capacityChangesUnderLoad resizes a semaphore that always has holders.
func capacityChangesUnderLoad(s *stage) {
	const rounds = 6
	workers := longtest.Pick(20, 50)
	clients := []*client{s.open(nil), s.open(nil), s.open(nil)}
	if !clients[0].Properties().Resize {
		return
	}
	var capacity, limit, inside, entered atomic.Int32
	capacity.Store(3) // what newcomers ask for
	limit.Store(3)    // how many can be inside at most
	var group sync.WaitGroup
	for w := range workers {
		c := clients[w%len(clients)]
		group.Go(func() {
			for done := 0; done < rounds; {
				before := limit.Load()
				l, err := s.semaphore(c, int(capacity.Load())).Acquire(s.ctx, ttl)
				if _, ok := errors.AsType[*dlm.LimitError](err); ok {
					time.Sleep(time.Millisecond) // the change is under way
					continue
				}
				if err != nil {
					s.Errorf("after %d rounds: %v", done, err)
					return
				}
				if n, most := inside.Add(1), max(before, limit.Load()); n > most {
					s.Errorf("%d callers hold a semaphore of %d permits", n, most)
				}
				entered.Add(1)
				time.Sleep(time.Millisecond) // lets other callers contend
				inside.Add(-1)
				if err := l.Release(s.ctx); err != nil {
					s.Error(err)
					return
				}
				done++
			}
		})
	}
	for i, next := range []int32{8, 2} {
		for entered.Load() < int32((i+1)*workers) && s.ctx.Err() == nil {
			time.Sleep(time.Millisecond)
		}
		limit.Store(max(limit.Load(), next))
		capacity.Store(next)
		l, err := s.semaphore(clients[0], int(next)).Resize(s.ctx, ttl)
		if err != nil {
			s.Errorf("Resize to %d: %v", next, err)
			break
		}
		limit.Store(next) // all earlier holders were admitted before this one
		s.release(l)
	}
	group.Wait()
	s.free(clients[0], "s")
}

func usage(s *stage) {
	c := s.open(nil)
	sem := s.semaphore(c, 2)
	want := func(u dlm.SemaphoreUsage) bool {
		s.Helper()
		for {
			got, err := s.semaphore(c, 9).Usage(s.ctx)
			switch {
			case errors.Is(err, errors.ErrUnsupported):
				return false
			case err == nil && got == u:
				return true
			case err != nil || !s.unsure:
				s.Fatalf("usage is %+v, %v; want %+v", got, err, u)
			}
			time.Sleep(10 * time.Millisecond) // the withdrawal goes on in the background
		}
	}
	if !want(dlm.SemaphoreUsage{Capacity: 9}) {
		return
	}
	first := s.take(sem.Acquire)
	want(dlm.SemaphoreUsage{Capacity: 2, Held: 1})
	second := s.take(sem.Acquire)
	p, q := s.wait(c, sem.Acquire), s.wait(c, sem.Acquire)
	want(dlm.SemaphoreUsage{Capacity: 2, Held: 2, Waiting: 2})
	_ = giveUp(s, p)
	want(dlm.SemaphoreUsage{Capacity: 2, Held: 2, Waiting: 1})
	s.release(first, second)
	s.release(await(s, "the waiter", q))
	want(dlm.SemaphoreUsage{Capacity: 9})
}

func cancelledPermitWaiters(s *stage) {
	a, b := s.open(nil), s.open(nil)
	held := s.take(s.semaphore(a, 1).Acquire)
	var waiting []*pending[*dlm.Lock]
	for range 5 {
		waiting = append(waiting, s.wait(b, s.semaphore(b, 1).Acquire))
	}
	for _, p := range waiting {
		if err := giveUp(s, p); !errors.Is(err, dlm.ErrHeld) {
			s.Errorf("the cancelled call returned %v, want a match for ErrHeld", err)
		}
	}
	s.release(held)
	s.free(b, "s")
}

func permitReentry(s *stage) {
	c := s.open(nil)
	sem := s.semaphore(c, 2)
	owner := dlm.WithOwner(s.ctx, "o")
	as := func(a acquire) acquire {
		return func(_ context.Context, ttl time.Duration) (*dlm.Lock, error) { return a(owner, ttl) }
	}
	outer := s.take(as(sem.Acquire))
	inner := s.take(as(sem.TryAcquire))
	if inner.Token != outer.Token || inner.Value != outer.Value {
		s.Errorf("re-entry into %v returned a different permit: %v", outer, inner)
	}
	s.disagrees(3, 2, as(s.semaphore(c, 3).Acquire))
	other := s.take(sem.TryAcquire) // the owner uses only one permit
	s.refused("a third permit", sem.TryAcquire)
	s.release(outer)
	s.refused("a permit while the owner's nested permit is held", sem.TryAcquire)
	s.release(inner)
	s.release(s.take(sem.TryAcquire), other)
	s.free(c, "s")
}

func permitTokensRise(s *stage) {
	a, b := s.open(nil), s.open(nil)
	var last int64
	for i := range 6 {
		sem := s.semaphore([]*client{a, b}[i%2], 3)
		l := s.take(sem.Acquire)
		if l.Token <= last {
			s.Errorf("token %d is not above the previous token %d", l.Token, last)
		}
		last = l.Token
		if i%3 != 0 {
			s.release(l)
		} else {
			defer s.release(l)
		}
	}
}
