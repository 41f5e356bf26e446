package main

import (
	"context"
	"fmt"
	"time"
)

// manyCallers is W8: W2 with 16 times the goroutines and keys, for ten seconds.
// Each goroutine first makes one pair that is not timed, so that connections and
// leases exist.
func (f *run) manyCallers(ctx context.Context) error {
	workers, warm := w8.workers(f.scale), prefix(w8)
	err := each(workers, workers, func(worker int) error {
		h, err := f.locker.TryLock(ctx, worker, fmt.Sprint(warm, worker), f.ttl)
		if err != nil {
			return err
		}
		return h.Unlock(ctx)
	})
	if err != nil {
		return fmt.Errorf("warming up: %w", err)
	}
	return f.cycleKeys(ctx, w8, 16_000, f.scaled(10*time.Second, 100*time.Millisecond))
}
