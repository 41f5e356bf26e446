package secure_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
	"github.com/go-dlm/dlm/patterntest"
	"github.com/go-dlm/dlm/secure"
)

func TestSemaphoreThroughTheWrapper(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		s := open(t, memlock.NewStore(), &secure.Policy{MaxPermits: 2, PerClient: secure.Limits{Held: 1}}, nil)
		sem, err := dlm.NewDistributedSemaphore(s, "pool", 2)
		if err != nil {
			t.Fatal(err)
		}
		a, err := sem.Acquire(as(t, "a"), ttl)
		if err != nil {
			t.Fatal(err)
		}
		_, err = sem.TryAcquire(as(t, "a"), ttl)
		wantDenied(t, err, secure.ReasonHeld)
		if _, err = sem.TryAcquire(as(t, "b"), ttl); err != nil {
			t.Fatal(err)
		}
		if _, err = sem.TryAcquire(as(t, "c"), ttl); !errors.Is(err, dlm.ErrHeld) {
			t.Errorf("a third permit of two: %v", err)
		}
		s.want(t, 2, 0)
		usage, err := sem.Usage(as(t, "c"))
		if err != nil || usage != (dlm.SemaphoreUsage{Capacity: 2, Held: 2}) {
			t.Errorf("usage: %+v, %v", usage, err)
		}
		var wg sync.WaitGroup
		wg.Go(func() {
			if _, err := sem.Acquire(as(t, "c"), ttl); err != nil {
				t.Errorf("the waiter: %v", err)
			}
		})
		synctest.Wait()
		s.want(t, 2, 1)
		wantDenied(t, s.ReleaseLock(as(t, "c"), a), secure.ReasonNotHolder)
		if err := s.ReleaseLock(as(t, "a"), a); err != nil {
			t.Error(err)
		}
		wg.Wait()
		s.want(t, 2, 0)

		larger, err := dlm.NewDistributedSemaphore(s, "pool", 3)
		if err != nil {
			t.Fatal(err)
		}
		_, err = larger.TryAcquire(as(t, "d"), ttl)
		wantDenied(t, err, secure.ReasonPermits)
	})
}

// A client changes what others count on only if the policy lets it.
func TestResizeThroughTheWrapper(t *testing.T) {
	t.Parallel()
	for _, allowed := range []bool{false, true} {
		bubble(t, func(t *testing.T) {
			s := open(t, memlock.NewStore(), &secure.Policy{Resize: allowed}, nil)
			if got := s.Properties().Resize; got != allowed {
				t.Errorf("Properties say %v, the policy %v", got, allowed)
			}
			var sems []*dlm.Semaphore
			for _, capacity := range []int{2, 3} {
				sem, err := dlm.NewDistributedSemaphore(s, "pool", capacity)
				if err != nil {
					t.Fatal(err)
				}
				sems = append(sems, sem)
			}
			if _, err := sems[0].Acquire(as(t, "a"), ttl); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(as(t, "b"), time.Second)
			defer cancel()
			_, err := sems[1].Resize(ctx, ttl)
			if _, refused := errors.AsType[*dlm.LimitError](err); refused == allowed || allowed && err != nil {
				t.Errorf("allowed: %v; %v", allowed, err)
			}
			if n := s.faults.Calls(drivertest.OpResize); (n > 0) != allowed {
				t.Errorf("allowed: %v; the store was asked %d times", allowed, n)
			}
		})
	}
}

func TestReadWriteLockThroughTheWrapper(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		s := open(t, memlock.NewStore(), nil, nil)
		rw, err := dlm.NewReadWriteLock(s, "key")
		if err != nil {
			t.Fatal(err)
		}
		var readers []*dlm.Lock
		for _, client := range []string{"a", "b"} {
			l, err := rw.AcquireRead(as(t, client), ttl)
			if err != nil || l.Mode != dlm.Shared {
				t.Fatalf("reader: %v, %v", l, err)
			}
			readers = append(readers, l)
		}
		if _, err := rw.TryWrite(as(t, "c"), ttl); !errors.Is(err, dlm.ErrHeld) {
			t.Errorf("a writer beside readers: %v", err)
		}
		var wg sync.WaitGroup
		wg.Go(func() {
			l, err := rw.AcquireWrite(as(t, "c"), ttl)
			if err != nil || l.Mode != dlm.Exclusive {
				t.Errorf("writer: %v, %v", l, err)
			}
		})
		synctest.Wait()
		s.want(t, 2, 1)
		for i, client := range []string{"a", "b"} {
			if err := s.ReleaseLock(as(t, client), readers[i]); err != nil {
				t.Error(err)
			}
		}
		wg.Wait()
		s.want(t, 1, 0)

		owner := dlm.WithOwner(as(t, "d"), "me")
		free, err := dlm.NewReadWriteLock(s, "free")
		if err != nil {
			t.Fatal(err)
		}
		if _, err = free.AcquireRead(owner, ttl); err != nil {
			t.Fatal(err)
		}
		if _, err = free.AcquireWrite(owner, ttl); err == nil {
			t.Error("an owner that reads may write")
		} else if _, ok := errors.AsType[*dlm.UpgradeError](err); !ok {
			t.Errorf("upgrade: %v", err)
		}
		s.want(t, 2, 0)
	})
}

// A downgrade is the client's own, and its lock counts all the while, as one.
func TestDowngradeThroughTheWrapper(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		s := open(t, memlock.NewStore(), one(1), nil)
		rw, err := dlm.NewReadWriteLock(s, "key")
		if err != nil {
			t.Fatal(err)
		}
		write, err := rw.AcquireWrite(as(t, "a"), ttl)
		if err != nil {
			t.Fatal(err)
		}
		_, err = rw.Downgrade(as(t, "b"), write)
		wantDenied(t, err, secure.ReasonNotHolder)
		_, err = rw.Downgrade(t.Context(), write)
		wantDenied(t, err, secure.ReasonClient)
		if _, err := s.DowngradeLock(as(t, "a"), nil); !errors.Is(err, dlm.ErrInvalid) {
			t.Errorf("no lock: %v", err)
		}
		s.want(t, 1, 0)

		// Meanwhile the old lock has ended, and the place is not free.
		hung := s.faults.Inject(drivertest.Fault{Kind: drivertest.HangAfter, Op: drivertest.OpDowngrade, Times: 1})
		var read *dlm.Lock
		var wg sync.WaitGroup
		wg.Go(func() {
			if read, err = rw.Downgrade(as(t, "a"), write); err != nil {
				t.Error(err)
			}
		})
		<-hung.Hit()
		synctest.Wait()
		s.want(t, 1, 0)
		if !errors.Is(write.Err(), dlm.ErrReleased) {
			t.Errorf("the write lock: %v", write.Err())
		}
		_, err = s.TryLock(as(t, "b"), "another", ttl)
		wantDenied(t, err, secure.ReasonTotalHeld)
		hung.Remove()
		wg.Wait()
		s.want(t, 1, 0)
		wantDenied(t, s.ReleaseLock(as(t, "b"), read), secure.ReasonNotHolder)
		if err := s.ReleaseLock(as(t, "a"), write); err != nil { // which does nothing
			t.Error(err)
		}
		s.want(t, 1, 0)
		if _, err = s.DowngradeLock(as(t, "a"), read); !errors.Is(err, dlm.ErrInvalid) {
			t.Errorf("of a read lock: %v", err)
		}
		s.want(t, 1, 0)
		if err := s.ReleaseLock(as(t, "a"), read); err != nil {
			t.Error(err)
		}
		s.want(t, 0, 0)
		if _, err = s.DowngradeLock(as(t, "a"), read); !errors.Is(err, dlm.ErrReleased) {
			t.Errorf("of a lock that was released: %v", err)
		}
		s.want(t, 0, 0)

		// One that fails ends the lock, and frees its place.
		if write, err = rw.AcquireWrite(as(t, "a"), ttl); err != nil {
			t.Fatal(err)
		}
		s.faults.Inject(drivertest.Fault{Kind: drivertest.Swallow, Op: drivertest.OpDowngrade})
		ctx, cancel := context.WithTimeout(as(t, "a"), time.Second)
		defer cancel()
		if _, err = rw.Downgrade(ctx, write); !errors.Is(err, dlm.ErrReleased) {
			t.Errorf("without an answer: %v", err)
		}
		s.want(t, 0, 0)
		inner := struct{ dlm.OptionsManager }{s.inner}
		outer, err := secure.New(inner, nil)
		if err != nil {
			t.Fatal(err)
		}
		if _, err = outer.DowngradeLock(as(t, "a"), write); !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("in front of a manager without: %v", err)
		}
	})
}

// Patterns are refused through the wrapper as they are without it.
func TestUnsupportedPatterns(t *testing.T) {
	t.Parallel()
	b, err := memlock.New(memlock.NewStore(), nil)
	if err != nil {
		t.Fatal(err)
	}
	props := b.Properties()
	props.Permits, props.SharedMode = false, false
	m, err := dlm.NewManager(drivertest.Intercept(b, drivertest.Hooks{
		Properties: func() driver.Properties { return props },
	}), nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = m.Close(context.Background()) })
	s, err := secure.New(m, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := dlm.NewDistributedSemaphore(s, "key", 2); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("semaphore: %v", err)
	}
	if _, err := dlm.NewReadWriteLock(s, "key"); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("read-write lock: %v", err)
	}
}

func TestMultiLockThroughTheWrapper(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		s := open(t, memlock.NewStore(), &secure.Policy{PerClient: secure.Limits{Held: 2}}, &dlm.LockConfig{AutoRenew: dlm.Off})
		basic, err := secure.NewBasic(s.inner, nil)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range []dlm.LockManager{s, basic} {
			l, err := dlm.AcquireMulti(as(t, "a"), m, []string{"y", "x"}, ttl)
			if err != nil {
				t.Fatal(err)
			}
			if err := l.Extend(as(t, "a"), ttl); err != nil {
				t.Error(err)
			}
			if err := l.Release(as(t, "a")); err != nil {
				t.Error(err)
			}
		}
		// The third is refused, and the first two are given back.
		_, err = dlm.AcquireMulti(as(t, "a"), s, []string{"x", "y", "z"}, ttl)
		wantDenied(t, err, secure.ReasonHeld)
		s.want(t, 0, 0)
	})
}

func TestWithDistributedLockThroughTheWrapper(t *testing.T) {
	t.Parallel()
	s := open(t, memlock.NewStore(), nil, nil)
	ctx, cancel := context.WithCancel(as(t, "a"))
	err := dlm.WithDistributedLock(ctx, s, "key", ttl, func(context.Context) error {
		s.want(t, 1, 0)
		cancel()
		return nil
	})
	if err != nil {
		t.Error(err)
	}
	s.want(t, 0, 0)
	if info, err := s.GetLock(as(t, "b"), "key"); err != nil || len(info.Holders) != 0 {
		t.Errorf("the key is not free: %+v, %v", info, err)
	}
}

// One wrapper may stand behind another, each with a bound on waiting.
func TestWrappersNest(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		s := open(t, memlock.NewStore(), &secure.Policy{MaxWait: time.Second}, nil)
		outer, err := secure.New(s, &secure.Policy{MaxWait: 2 * time.Second, Client: func(context.Context) (string, error) { return "outer", nil }})
		if err != nil {
			t.Fatal(err)
		}
		l, err := outer.TryLock(as(t, "a"), "key", ttl)
		if err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		_, err = outer.AcquireLock(as(t, "a"), "key", ttl)
		if denied := wantDenied(t, err, secure.ReasonWait, "1s"); denied.Client != "a" || time.Since(began) != time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
		if err := outer.ReleaseLock(as(t, "a"), l); err != nil {
			t.Error(err)
		}
	})
}

// All patterns work through a wrapper as they do without it.
func TestPatternsThroughTheWrapper(t *testing.T) {
	t.Parallel()
	free := secure.Limits{Rate: secure.Unlimited, Held: secure.Unlimited, Waiting: secure.Unlimited}
	policy := &secure.Policy{Anonymous: "tests", MinTTL: time.Millisecond, MaxTTL: dlm.MaxTTL, Resize: true, PerClient: free, Total: free}
	patterntest.RunSynctest(t, patterntest.Memory(nil, nil).Through(func(tb testing.TB, m dlm.OptionsManager) dlm.OptionsManager {
		s, err := secure.New(m, policy)
		if err != nil {
			tb.Fatal(err)
		}
		tb.Cleanup(func() {
			if got := s.Stats(); got.Waiting != 0 { // a job's lock is held for its minimum
				tb.Errorf("%d acquisitions are still counted", got.Waiting)
			}
		})
		return s
	}))
}
