package cas_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver/cas"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/longtest"
)

// erratic is a connection whose requests take random times. Some outlast a lease, and some
// writes lose their response or arrive twice.
type erratic struct {
	*conn
	usual time.Duration

	mu     sync.Mutex
	random *rand.Rand
}

func (e *erratic) draw(n time.Duration) time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	return time.Duration(e.random.Int64N(int64(n)))
}

func (e *erratic) lag(ctx context.Context) error {
	if e.draw(30) == 0 {
		return task.Sleep(ctx, e.draw(20*time.Second))
	}
	return task.Sleep(ctx, e.draw(e.usual))
}

func (e *erratic) Get(ctx context.Context, key string) (cas.Record, error) {
	_ = e.lag(ctx) // Get reports it
	rec, err := e.conn.Get(ctx, key)
	return rec, errors.Join(err, e.lag(ctx))
}

func (e *erratic) Put(ctx context.Context, version string, w cas.Write) (cas.Record, error) {
	_ = e.lag(ctx) // Put reports it
	rec, err := e.conn.Put(ctx, version, w)
	switch e.draw(20) {
	case 0:
		err = errors.New("connection reset")
	case 1:
		rec, err = e.conn.Put(ctx, version, w)
	}
	if err := e.lag(ctx); err != nil {
		return cas.Record{}, err
	}
	return rec, err
}

func TestReadersAndWritersExcludeEachOtherUnderFaults(t *testing.T) {
	t.Parallel()
	for seed := range longtest.Seeds(t, 2, 40) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newServer()
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
				defer cancel()
				var mu sync.Mutex
				shared := make(map[*dlm.Lock]bool)
				var clients sync.WaitGroup
				for i := range uint64(6) {
					store := &erratic{conn: &conn{server: s}, usual: 100 * time.Millisecond << (i % 5), random: rand.New(rand.NewPCG(seed, i))}
					m := manage(t, open(t, store, cas.Options{IgnoreStoreClock: seed%2 == 1}))
					clients.Go(func() {
						for ctx.Err() == nil {
							reads := store.draw(3) > 0
							lock, err := m.Acquire(ctx, "k", 10*time.Second, &dlm.AcquireOptions{Shared: reads})
							if err != nil {
								continue
							}
							mu.Lock()
							for other, alsoReads := range shared {
								if other.Err() == nil && (!reads || !alsoReads) {
									t.Errorf("token %d was granted while %d had %v left", lock.Token, other.Token, time.Until(other.Deadline()))
								}
							}
							shared[lock] = reads
							mu.Unlock()
							_ = task.Sleep(ctx, store.draw(90*time.Second))
							_ = lock.Release(ctx) // it may have been lost
						}
					})
				}
				clients.Wait()
				if len(shared) < 4 {
					t.Errorf("there were only %d grants", len(shared))
				}
			})
		})
	}
}
