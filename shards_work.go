package dlm

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
)

// shardWork calls the function of one ShardGroup.Run. It outlives a membership, because a
// function that ignores its context does too.
type shardWork struct {
	g  *ShardGroup
	fn func(ctx context.Context, shard int) error

	mu      sync.Mutex
	running map[int]chan struct{} // by shard; closed and removed when the function has returned
}

// run works on a shard until ctx or the lock ends, and then waits for the function for at
// most DrainTimeout. If the function fails too often, run calls failed and returns early.
func (w *shardWork) run(ctx context.Context, lock *Lock, shard int, failed func(error)) {
	ctx, cancel := context.WithCancel(lock.Context(ctx))
	defer cancel()
	done := w.reserve(ctx, shard)
	if done == nil {
		return
	}
	go func() {
		defer w.finish(shard, done)
		if err := w.repeat(ctx, lock, shard); err != nil {
			failed(err)
		}
	}()
	select {
	case <-done:
		return
	case <-ctx.Done():
	}
	timeout := time.NewTimer(w.g.cfg.DrainTimeout)
	defer timeout.Stop()
	select {
	case <-done:
	case <-timeout.C:
	}
}

// reserve registers a new run for the shard, and returns the channel that finish closes. It
// first waits for an earlier call that has outlasted its DrainTimeout, so that one process
// never works on a shard twice. It returns nil if ctx ends meanwhile.
func (w *shardWork) reserve(ctx context.Context, shard int) chan struct{} {
	w.mu.Lock()
	earlier := w.running[shard]
	w.mu.Unlock()
	if earlier != nil {
		select {
		case <-earlier:
		case <-ctx.Done():
			return nil
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.running[shard] = make(chan struct{})
	return w.running[shard]
}

func (w *shardWork) finish(shard int, done chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	close(done)
	delete(w.running, shard)
}

// repeat calls the function until ctx ends. It returns an error after MaxFailures.
func (w *shardWork) repeat(ctx context.Context, lock *Lock, shard int) error {
	if lock.enterSection() != nil {
		return nil
	}
	defer lock.exitSection()
	cfg := &w.g.cfg
	failures := 0
	for ctx.Err() == nil {
		began := time.Now()
		err := w.call(ctx, lock, shard)
		if err == nil || time.Since(began) >= cfg.TTL {
			failures = 0
		}
		if err == nil || ctx.Err() != nil {
			sleep(ctx, ctx, cfg.PollInterval)
			continue
		}
		failures++
		if failures == cfg.MaxFailures {
			return fmt.Errorf("dlm: left shard group %q after %d failures in a row on shard %d: %w", w.g.name, failures, shard, err)
		}
		sleep(ctx, ctx, shardBackoff(failures))
	}
	return nil
}

// call calls the function once, with a context that ends when it returns.
func (w *shardWork) call(ctx context.Context, lock *Lock, shard int) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// The lock's own context is the outermost, because its Err also checks the deadline.
	ctx = lock.Context(ctx)
	if ctx.Err() != nil {
		return nil
	}
	return w.fn(ctx, shard)
}

// overruns returns an error if any function is still running.
func (w *shardWork) overruns() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.running) == 0 {
		return nil
	}
	return fmt.Errorf("dlm: the functions of shards %v in group %q are still running after ShardConfig.DrainTimeout, %v",
		slices.Sorted(maps.Keys(w.running)), w.g.name, w.g.cfg.DrainTimeout)
}
