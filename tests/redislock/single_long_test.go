//go:build long

package redislock_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/tests/servers"
)

// Waiters do not spin, neither while all is well nor while the
// server refuses them.
func TestSingleWaitersAreCalm(t *testing.T) {
	t.Parallel()
	const n = 50
	const while = 1500 * time.Millisecond
	for _, tt := range []struct {
		name        string
		break_      func(r *rig, p *servers.Proxy)
		heal        func(r *rig, p *servers.Proxy)
		seen        string
		mostBetween int
	}{
		{"refused", func(_ *rig, p *servers.Proxy) { p.Refuse() }, func(_ *rig, p *servers.Proxy) { p.Resume() }, "", 20 * n},
		{
			"read only",
			func(r *rig, _ *servers.Proxy) { r.s.MustDo("REPLICAOF", "127.0.0.1", "1") },
			func(r *rig, _ *servers.Proxy) { r.s.MustDo("REPLICAOF", "NO", "ONE") }, "READONLY", 20 * n,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t, nil)
			proxy := servers.StartProxy(t, r.s.Addr())
			var journal journal
			m := r.manager(r.client(redis.Options{Addr: proxy.Addr()}), dlm.LockConfig{MaxRetries: -1, Observer: &journal},
				redislock.Options{LivenessWindow: 2 * time.Second})
			other := r.plain()
			var locks []*dlm.Lock
			var waits []<-chan *dlm.Lock
			b := r.backend(redislock.Options{})
			for i := range n {
				// One queue of many, and many of one.
				key := fmt.Sprint(max(0, i-n/2))
				if i == 0 || i > n/2 {
					locks = append(locks, r.take(other, key, time.Minute))
				}
				waits = append(waits, r.later(m, key, time.Minute))
			}
			r.queued(b, "0", n/2+1)

			before := r.scripts()
			time.Sleep(while) // the time that is measured
			if calls := r.scripts() - before; calls > 10*n {
				t.Errorf("%d calls of %d waiters in %v", calls, n, while)
			}
			tt.break_(r, proxy)
			failed := journal.count(dlm.EventStoreError, tt.seen)
			time.Sleep(while) // the time that is measured
			if calls := journal.count(dlm.EventStoreError, tt.seen) - failed; calls > tt.mostBetween {
				t.Errorf("%d failures of %d waiters in %v", calls, n, while)
			}
			tt.heal(r, proxy)
			for _, l := range locks {
				r.release(l)
			}
			var wg sync.WaitGroup
			for _, w := range waits {
				wg.Go(func() {
					if l := <-w; l != nil {
						r.release(l)
					}
				})
			}
			done := make(chan struct{})
			go func() { wg.Wait(); close(done) }()
			closed(r, "all waiters are served", done)
			r.clean()
		})
	}
}

// Hundreds of names, several permits each.
func TestSingleManyNames(t *testing.T) {
	t.Parallel()
	const names, each = 200, 3
	r := newRig(t, nil)
	m := []*dlm.Manager{r.plain(), r.plain()}
	var wg sync.WaitGroup
	for i := range names * each {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), rigPatience)
			defer cancel()
			for range 2 {
				l, err := m[i%2].Acquire(ctx, fmt.Sprint(i%names), time.Minute, &dlm.AcquireOptions{Limit: 2})
				if err == nil {
					err = l.Release(ctx)
				}
				if err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	r.clean()
}
