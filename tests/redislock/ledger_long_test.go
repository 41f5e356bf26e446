//go:build long

package redislock_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
)

// lossyTTL is for locks that are released during a failover: the release
// may be lost with the old primary, and then their time has to run out.
const lossyTTL = 5 * time.Second

// passesOn checks that releases wake the next at once: waiters that only look
// again by themselves do so about once a second.
func passesOn(t testing.TB, a, b *dlm.Manager, key string) {
	t.Helper()
	const want, quick = 8, 300 * time.Millisecond
	l := take(t, a, key)
	start := time.Now()
	for inRow, n := 0, 0; inRow < want; n++ {
		if time.Since(start) > patience {
			t.Fatalf("%d releases of %q did not wake the next at once", n, key)
		}
		a, b = b, a
		w := wait(t, a, key)
		released := time.Now()
		drop(t, l)
		l = w.granted(t)
		if inRow++; time.Since(released) > quick {
			inRow = 0
		}
	}
	drop(t, l)
}

// ledger notes who held what, and when.
type ledger struct {
	mu      sync.Mutex
	tenures []tenure
	grants  atomic.Int64
	lost    atomic.Int64
}

// tenure is how long somebody thought that a lock was his.
type tenure struct {
	key      string
	token    int64
	from, to time.Time
	end      string
}

func (t tenure) String() string {
	return fmt.Sprintf("%q token %d from %s to %s (%s)", t.key, t.token, t.from.Format(timeLayout), t.to.Format(timeLayout), t.end)
}

const timeLayout = "05.000000"

// hold holds a lock for a while and notes it.
func (b *ledger) hold(t testing.TB, l *dlm.Lock, d time.Duration) {
	b.grants.Add(1)
	n := tenure{key: l.Key, token: l.Token, from: time.Now(), end: "released"}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-l.Done():
	case <-timer.C:
	}
	n.to = time.Now()
	err := l.Err()
	if err == nil {
		err = l.Release(context.Background())
	}
	switch {
	case errors.Is(err, dlm.ErrLost):
		b.lost.Add(1)
		n.end = err.Error()
	case err != nil && !errors.Is(err, dlm.ErrIndeterminate) && !errors.Is(err, dlm.ErrNotApplied):
		t.Errorf("releasing %q: %v", l.Key, err)
	}
	// It is not thought to be ours after its deadline, even if we are late.
	if deadline := l.Deadline(); n.to.After(deadline) {
		n.to = deadline
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.tenures = append(b.tenures, n)
}

// work has workers of each manager take, hold and release locks until the end
// of the test or the call of stop.
func (b *ledger) work(t testing.TB, keys int, managers ...*dlm.Manager) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for i, m := range managers {
		for key := range keys {
			wg.Go(func() {
				random := rand.New(rand.NewPCG(uint64(i), uint64(key)))
				for ctx.Err() == nil {
					l, err := m.AcquireLock(ctx, fmt.Sprintf("work%d", key), 1500*time.Millisecond)
					if err != nil {
						if ctx.Err() == nil {
							t.Errorf("acquiring: %v", err)
						}
						continue
					}
					// Some go beyond their time to live.
					d := time.Duration(random.IntN(20)) * time.Millisecond
					if random.IntN(20) == 0 {
						d = 2 * time.Second
					}
					b.hold(t, l, d)
				}
			})
		}
	}
	stop = func() {
		cancel()
		wg.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// progress waits until locks are granted again, and returns how long it took.
func (b *ledger) progress(t testing.TB, since time.Time) time.Duration {
	t.Helper()
	before := b.grants.Load()
	eventually(t, "locks are granted", func() bool { return b.grants.Load() >= before+3 })
	return time.Since(since)
}

// overlaps returns the pairs that held a key at the same time, and fails the
// test if tokens do not rise from one to the next.
func (b *ledger) overlaps(t testing.TB) (list []string) {
	t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	slices.SortFunc(b.tenures, func(x, y tenure) int {
		return cmp.Or(cmp.Compare(x.key, y.key), x.from.Compare(y.from))
	})
	for i, x := range b.tenures {
		for _, y := range b.tenures[i+1:] {
			if y.key != x.key {
				break
			}
			switch {
			case y.from.Before(x.to):
				list = append(list, fmt.Sprintf("%v\nand %v", x, y))
			case y.token <= x.token:
				t.Errorf("tokens do not rise:\n%v\n%v", x, y)
			}
		}
	}
	return list
}
