package cas_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver/cas"
)

// pooled counts the requests that would have needed a second connection.
type pooled struct {
	*conn
	inFlight, overlaps atomic.Int32
}

func (p *pooled) borrow() (end func()) {
	if p.inFlight.Add(1) > 1 {
		p.overlaps.Add(1)
	}
	return func() { p.inFlight.Add(-1) }
}

func (p *pooled) Get(ctx context.Context, key string) (cas.Record, error) {
	defer p.borrow()()
	return p.conn.Get(ctx, key)
}

func (p *pooled) Put(ctx context.Context, version string, w cas.Write) (cas.Record, error) {
	defer p.borrow()()
	return p.conn.Put(ctx, version, w)
}

// On a slower store, a holder that renews apart sends a read and a write at once.
func TestProcessWithOneKeyNeedsOneConnection(t *testing.T) {
	for _, delay := range []time.Duration{time.Millisecond, 20 * time.Millisecond, 50 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			s := newServer()
			results := make(chan error)
			stores := make([]*pooled, 4)
			for i := range stores {
				stores[i] = &pooled{conn: &conn{server: s, delay: delay}}
				m := manage(t, open(t, stores[i], cas.Options{}))
				go func() { results <- holdFor(t.Context(), m, time.Minute) }()
				time.Sleep(5 * time.Second)
			}
			for range stores {
				if err := <-results; err != nil {
					t.Error(err)
				}
			}
			for i, store := range stores {
				if n := store.overlaps.Load(); n > 0 {
					t.Errorf("at a distance of %v, %d requests of process %d overlapped another", delay, n, i)
				}
			}
		})
	}
}

func TestQueueOfShortHoldsMovesQuickly(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const processes, turns, hold = 16, 10, time.Millisecond
		s := newServer()
		began := time.Now()
		var callers sync.WaitGroup
		for range processes {
			m := manage(t, open(t, &conn{server: s, delay: 100 * time.Microsecond}, cas.Options{}))
			callers.Go(func() {
				for range turns {
					l, err := m.AcquireLock(t.Context(), "k", time.Minute)
					if err != nil {
						t.Error(err)
						return
					}
					time.Sleep(hold)
					_ = l.Release(t.Context())
				}
			})
		}
		callers.Wait()
		gap := time.Since(began)/(processes*turns) - hold
		t.Logf("a hand-over took %v", gap)
		if gap > 15*time.Millisecond {
			t.Errorf("a hand-over took %v, want at most 15ms", gap)
		}
	})
}

func TestPollsSlowDownDuringLongHold(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		lease := acquire(t, s.open(t), "k", "holder", time.Minute)
		m := manage(t, s.open(t))
		var waiter sync.WaitGroup
		waiter.Go(func() {
			if _, err := m.AcquireLock(t.Context(), "k", time.Minute); err != nil {
				t.Error(err)
			}
		})
		time.Sleep(time.Second)
		before, _ := s.count()
		time.Sleep(500 * time.Millisecond)
		if after, _ := s.count(); after-before != 10 {
			t.Errorf("%d requests in 500ms, want one every 50ms", after-before)
		}
		release(t, s.open(t), lease)
		waiter.Wait()
	})
}
