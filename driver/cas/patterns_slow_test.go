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
)

// Elections and shard groups have a default TTL of 15s, which is only five round trips.
func TestPatternsKeepWorkingOnASlowStore(t *testing.T) {
	t.Parallel()
	for pattern, tt := range map[string]struct {
		locks int32
		run   func(ctx context.Context, m *dlm.Manager, name string, work func(context.Context) error) error
	}{
		"election": {1, func(ctx context.Context, m *dlm.Manager, name string, work func(context.Context) error) error {
			e, err := dlm.NewLeaderElection(m, "k", name, nil)
			if err != nil {
				return err
			}
			return e.Lead(ctx, func(ctx context.Context, _ int64) error { return work(ctx) })
		}},
		"shards": {10, func(ctx context.Context, m *dlm.Manager, _ string, work func(context.Context) error) error {
			g, err := dlm.NewShardGroup(m, "k", 10, nil)
			if err != nil {
				return err
			}
			return g.Run(ctx, func(ctx context.Context, _ int) error { return work(ctx) })
		}},
	} {
		for name, how := range slownesses {
			t.Run(pattern+"/"+name, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					n, began := newNetwork(), time.Now()
					var working atomic.Int32
					var leave []context.CancelFunc
					var members sync.WaitGroup
					for i := range 5 {
						m := n.manager(t)
						ctx, cancel := context.WithCancel(t.Context())
						leave = append(leave, cancel)
						members.Go(func() {
							err := tt.run(ctx, m, fmt.Sprint(i), func(ctx context.Context) error {
								working.Add(1)
								defer working.Add(-1)
								<-ctx.Done()
								if cause := context.Cause(ctx); errors.Is(cause, dlm.ErrLost) {
									t.Errorf("member %d, after %v: %v", i, time.Since(began), cause)
								}
								return nil
							})
							if ctx.Err() == nil {
								t.Errorf("member %d has ended: %v", i, err)
							}
						})
						time.Sleep(time.Second)
					}
					time.Sleep(15 * time.Second)
					n.how.Store(&how)
					for _, leaving := range [][]context.CancelFunc{leave[:1], leave[1:4], leave[4:]} {
						time.Sleep(90 * time.Second)
						if got := working.Load(); got != tt.locks {
							t.Errorf("after %v, %d of %d locks are held", time.Since(began), got, tt.locks)
						}
						for _, cancel := range leaving {
							cancel()
						}
					}
					members.Wait()
				})
			})
		}
	}
}
