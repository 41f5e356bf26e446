package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/go-dlm/dlm"
)

const (
	growthFactor = 10
	// growthTTL is long, so that renewals do not disturb the samples.
	growthTTL     = time.Minute
	growthSamples = 101
	listPageSize  = 100
)

// growth is W6: the cost of one operation at some size and at ten times that
// size. The sizes are 1,000 held locks, 300 permits and 100 waiters. A ratio
// of 1 means that the cost is flat.
func (f *run) growth(ctx context.Context) error {
	ours, ok := f.locker.(dlmRow)
	if !ok {
		return errUnfit
	}
	g := &growthRun{m: ours.manager(0), prefix: prefix(w6)}
	locks, permits, waiters := scaledCount(1000, f.scale, 10), scaledCount(300, f.scale, 5), scaledCount(100, f.scale, 5)
	for _, factor := range []int{1, growthFactor} {
		for _, step := range []struct {
			figure    string
			supported bool
			size      int
			measure   func(context.Context, int) (float64, error)
		}{
			{"held", true, locks, g.pairBesideLocks},
			{"list", true, locks, g.listPerLock},
			{"permits", g.m.Properties().Permits, permits, g.pairBesidePermits},
			{"waiters", g.m.Properties().FairQueue, waiters, g.handOver},
		} {
			if !step.supported {
				continue
			}
			micros, err := step.measure(ctx, factor*step.size)
			if err != nil {
				return fmt.Errorf("%s at %d: %w", step.figure, factor*step.size, err)
			}
			if factor == 1 {
				f.figures[step.figure] = micros
			} else {
				f.figures[step.figure+"Ratio"] = micros / f.figures[step.figure]
			}
		}
	}
	return nil
}

// growthRun measures in microseconds. What it holds ends with the process.
type growthRun struct {
	m      *dlm.Manager
	prefix string
	held   int
}

func (g *growthRun) pairBesideLocks(ctx context.Context, n int) (float64, error) {
	err := each(n-g.held, 64, func(i int) error {
		_, err := g.m.TryLock(ctx, fmt.Sprint(g.prefix, "held-", g.held+i), growthTTL)
		return err
	})
	if err != nil {
		return 0, err
	}
	g.held = n
	return g.medianPair(ctx, g.prefix+"free", 1)
}

func (g *growthRun) pairBesidePermits(ctx context.Context, n int) (float64, error) {
	key := fmt.Sprint(g.prefix, "permits-", n)
	err := each(n, 16, func(int) error {
		_, err := g.m.Acquire(ctx, key, growthTTL, &dlm.AcquireOptions{Limit: n + 1})
		return err
	})
	if err != nil {
		return 0, err
	}
	return g.medianPair(ctx, key, n+1)
}

func (g *growthRun) medianPair(ctx context.Context, key string, limit int) (float64, error) {
	took := make([]time.Duration, growthSamples)
	for i := range took {
		start := time.Now()
		lock, err := g.m.Acquire(ctx, key, growthTTL, &dlm.AcquireOptions{Limit: limit})
		if err == nil {
			err = lock.Release(ctx)
		}
		if err != nil {
			return 0, err
		}
		took[i] = time.Since(start)
	}
	return percentile(took, 0.5), nil
}

func (g *growthRun) listPerLock(ctx context.Context, n int) (float64, error) {
	start := time.Now()
	for listed, after := 0, ""; listed < n; {
		page, err := g.m.ListLocks(ctx, g.prefix+"held-", after, listPageSize)
		if err != nil {
			return 0, err
		}
		if len(page) == 0 {
			return 0, fmt.Errorf("only %d locks are listed", listed)
		}
		listed, after = listed+len(page), page[len(page)-1].Key
	}
	return 1000 * millis(time.Since(start)) / float64(n), nil
}

// handOver queues n waiters, lets all through, and returns the median gap of the first third.
func (g *growthRun) handOver(ctx context.Context, n int) (float64, error) {
	key := fmt.Sprint(g.prefix, "queue-", n)
	holder, err := g.m.TryLock(ctx, key, growthTTL)
	if err != nil {
		return 0, err
	}
	var waiters sync.WaitGroup
	defer waiters.Wait()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	granted := make(chan *dlm.Lock, n)
	for range n {
		waiters.Go(func() {
			if lock, err := g.m.AcquireLock(ctx, key, growthTTL); err != nil {
				fail(err)
			} else {
				granted <- lock
			}
		})
	}
	if err := g.awaitWaiters(ctx, key, n); err != nil {
		return 0, err
	}
	gaps := make([]time.Duration, n)
	for i := range gaps {
		start := time.Now()
		if err := holder.Release(ctx); err != nil {
			return 0, err
		}
		select {
		case holder = <-granted:
			gaps[i] = time.Since(start)
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		}
	}
	return percentile(gaps[:n/3], 0.5), nil
}

func (g *growthRun) awaitWaiters(ctx context.Context, key string, n int) error {
	for {
		time.Sleep(200 * time.Millisecond)
		if info, err := g.m.GetLock(ctx, key); err != nil || len(info.Waiters) >= n {
			return err
		}
	}
}
