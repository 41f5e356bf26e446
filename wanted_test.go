package dlm_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

const wantedInterval = 500 * time.Millisecond

// waitFor makes the client wait for a key until the returned function is called.
func waitFor(t *testing.T, c *client, key string) (giveUp func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	go func() { _, _ = c.AcquireLock(ctx, key, time.Minute) }() // Close releases a lock that it gets
	synctest.Wait()
	return func() {
		cancel()
		synctest.Wait()
	}
}

func TestWantedClosesAtTheNextRead(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		a, b := open(t, store, nil), open(t, store, nil)
		l := a.lock(t, "k", 30*time.Second)
		wanted := l.Wanted()
		time.Sleep(time.Minute + time.Millisecond) // several renewals
		if _, err := b.TryLock(t.Context(), "k", time.Minute); err == nil {
			t.Fatal("TryLock got a held key")
		}
		time.Sleep(wantedInterval)
		giveUp := waitFor(t, b, "k")
		time.Sleep(wantedInterval - time.Millisecond - time.Nanosecond)
		if isDone(wanted) {
			t.Fatal("the lock is wanted before a read has found the waiter")
		}
		time.Sleep(time.Nanosecond)
		synctest.Wait()
		giveUp()
		reads := a.Calls(drivertest.OpInspect)
		time.Sleep(time.Minute)
		if !isDone(wanted) || !isDone(l.Wanted()) || l.Err() != nil {
			t.Errorf("wanted: %v, Err: %v; want a lock that is wanted and held", isDone(wanted), l.Err())
		}
		if got := a.Calls(drivertest.OpInspect); got != reads {
			t.Errorf("%d reads after the channel was closed", got-reads)
		}
	})
}

func TestWantedReadsOnlyWatchedKeys(t *testing.T) {
	bubble(t, func(t *testing.T) {
		a := open(t, memlock.NewStore(), nil)
		readsIn := func(d time.Duration) int {
			before := a.Calls(drivertest.OpInspect)
			time.Sleep(d)
			return a.Calls(drivertest.OpInspect) - before
		}
		a.lock(t, "unwatched", time.Minute)
		if n := readsIn(time.Minute); n != 0 {
			t.Errorf("%d reads without a call of Wanted", n)
		}
		for range 2 { // the watcher ends, and starts again
			var readers []*dlm.Lock
			for range 3 {
				l, err := a.Acquire(t.Context(), "k", time.Minute, &dlm.AcquireOptions{Shared: true})
				if err != nil {
					t.Fatal(err)
				}
				l.Wanted()
				readers = append(readers, l)
			}
			time.Sleep(time.Millisecond)
			if n := readsIn(10 * wantedInterval); n != 10 {
				t.Errorf("%d reads in ten intervals for three locks on one key, want 10", n)
			}
			for _, l := range readers {
				if err := l.Release(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			if n := readsIn(time.Minute); n != 0 || isDone(readers[0].Wanted()) {
				t.Errorf("after the release: %d reads, wanted: %v; want neither", n, isDone(readers[0].Wanted()))
			}
		}
	})
}

func TestWantedSurvivesFailedReads(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		a, b := open(t, store, nil), open(t, store, nil)
		var locks []*dlm.Lock
		var faults []*drivertest.Injected
		for i := range 40 {
			locks = append(locks, a.lock(t, fmt.Sprint(i), time.Minute))
			if i > 0 {
				faults = append(faults, a.Inject(drivertest.Fault{Kind: drivertest.Fail, Op: drivertest.OpInspect, Key: fmt.Sprint(i)}))
			}
			waitFor(t, b, fmt.Sprint(i))
			locks[i].Wanted()
		}
		time.Sleep(wantedInterval + time.Millisecond)
		if !isDone(locks[0].Wanted()) || isDone(locks[1].Wanted()) || len(a.events.of(dlm.EventStoreError)) == 0 {
			t.Error("want only the readable key to be wanted, and the failures reported")
		}
		faults[0].Remove()
		time.Sleep(wantedInterval)
		if !isDone(locks[1].Wanted()) {
			t.Error("the key is not wanted once it can be read")
		}
	})
}

// A slow read finds a waiter of the same manager, which holds the key when the response arrives.
func TestWantedIgnoresItsOwnEarlierWait(t *testing.T) {
	bubble(t, func(t *testing.T) {
		a := open(t, memlock.NewStore(), nil)
		first := a.lock(t, "k", time.Minute)
		next := make(chan *dlm.Lock)
		go func() {
			l, _ := a.AcquireLock(t.Context(), "k", time.Minute)
			next <- l
		}()
		synctest.Wait()
		slow := a.Inject(drivertest.Fault{Kind: drivertest.HangAfter, Op: drivertest.OpInspect})
		first.Wanted()
		<-slow.Hit()
		synctest.Wait()
		if err := first.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		wanted := (<-next).Wanted()
		slow.Remove()
		time.Sleep(time.Minute)
		if isDone(wanted) {
			t.Error("the lock is wanted, but nobody waits")
		}
	})
}

func TestWantedWithoutAStoreToRead(t *testing.T) {
	bubble(t, func(t *testing.T) {
		blind := openVia(t, memlock.NewStore(), nil, func(b driver.Backend) driver.Backend {
			return drivertest.Hide(b, drivertest.Hidden{Inspector: true})
		})
		closed := open(t, memlock.NewStore(), nil)
		locks := []*dlm.Lock{{}, blind.lock(t, "k", time.Minute), closed.lock(t, "k", time.Minute)}
		if err := closed.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		for i, l := range locks {
			wanted := l.Wanted()
			time.Sleep(time.Second)
			if isDone(wanted) {
				t.Errorf("lock %d is wanted", i)
			}
		}
	})
}
