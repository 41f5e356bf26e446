package locktest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/locktest"
)

func runPair(t *testing.T, name string, test func(t *testing.T, a, b *locktest.Manager)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			store := locktest.NewStore()
			test(t, store.New(t, nil), store.New(t, nil))
		})
	})
}

func TestStore(t *testing.T) {
	runPair(t, "managers exclude each other", func(t *testing.T, a, b *locktest.Manager) {
		first, start := hold(t, a, "k", nil), time.Now()
		_, err := b.TryLock(t.Context(), "k", ttl)
		want(t, err, dlm.ErrHeld)
		time.AfterFunc(time.Second, func() { _ = first.Release(t.Context()) })
		if next := hold(t, b, "k", nil); next.Token <= first.Token || time.Since(start) != time.Second {
			t.Errorf("token %d follows %d after %v, want a higher one after 1s", next.Token, first.Token, time.Since(start))
		}
	})
	runPair(t, "a disconnected holder loses its lock before the other gets it", func(t *testing.T, a, b *locktest.Manager) {
		first := hold(t, a, "k", nil)
		a.Fail(locktest.All, errDown)
		next := hold(t, b, "k", nil)
		want(t, first.Err(), dlm.ErrLost)
		time.Sleep(3 * ttl)
		want(t, next.Err(), nil)
	})
	runPair(t, "Heal affects one manager", func(t *testing.T, a, b *locktest.Manager) {
		a.Fail(locktest.Acquire, errDown)
		b.Heal()
		_, err := a.TryLock(t.Context(), "k", ttl)
		want(t, err, errDown)
		hold(t, b, "k", nil)
	})
	runPair(t, "Lose affects one manager", func(t *testing.T, a, b *locktest.Manager) {
		shared := &dlm.AcquireOptions{Shared: true}
		kept := hold(t, b, "k", shared)
		want(t, a.Lose("k"), locktest.ErrNotHeld)
		lost := hold(t, a, "k", shared)
		want(t, a.Lose("k"), nil)
		want(t, lost.Err(), dlm.ErrLost)
		want(t, kept.Extend(t.Context(), ttl), nil)
	})
	runPair(t, "the store outlives a manager", func(t *testing.T, a, b *locktest.Manager) {
		hold(t, a, "k", nil)
		want(t, a.Close(t.Context()), nil)
		hold(t, b, "k", &dlm.AcquireOptions{NoWait: true})
	})
	run(t, "New uses a separate store", func(t *testing.T, m *locktest.Manager) {
		hold(t, m, "k", nil)
		hold(t, locktest.New(t, nil), "k", &dlm.AcquireOptions{NoWait: true})
	})
}
