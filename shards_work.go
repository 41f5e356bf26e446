package dlm

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/shard"
)

// maxInitialFailures is how often a shard may fail on a member on which none has ever worked.
const maxInitialFailures = 10

// shardWork calls the function of one Run. It outlives a membership, because a function that
// ignores its context does too.
type shardWork struct {
	g            *shardGroup
	fn           func(ctx context.Context, shard string) error
	beganFailing chan struct{} // receives when a shard begins to count as failing

	mu      sync.Mutex
	running map[string]chan struct{} // by shard; closed and removed when the function has returned
	health  *shard.Health
}

// shardRun is the work on one shard under one lock.
type shardRun struct {
	name   string
	lock   *Lock
	wanted <-chan struct{} // see shardTask
}

func newShardWork(g *shardGroup, fn func(ctx context.Context, shard string) error) *shardWork {
	return &shardWork{
		g:            g,
		fn:           fn,
		beganFailing: make(chan struct{}, 1),
		running:      make(map[string]chan struct{}),
		health:       shard.NewHealth(g.cfg.PollInterval, g.cfg.TTL),
	}
}

// run works on a shard until ctx or the lock ends, and then waits for the function for at most
// DrainTimeout. It returns early if the shard is to be passed on, or after it has called failed.
func (w *shardWork) run(ctx context.Context, r shardRun, failed func(error)) {
	ctx, cancel := context.WithCancel(r.lock.Context(ctx))
	defer cancel()
	done := w.reserve(ctx, r)
	if done == nil {
		return
	}
	go func() {
		defer w.finish(r.name, done)
		if err := w.repeat(ctx, r); err != nil {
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
		w.record(func(h *shard.Health) { h.Overran(r.name) })
		r.report(w.overrun([]string{r.name}), w.g.cfg.DrainTimeout)
	}
}

// reserve registers a new run for the shard, and returns the channel that finish closes. It
// first waits for an earlier call that has outlasted its DrainTimeout, so that one process
// never works on a shard twice. It returns nil if ctx ends or a successor appears meanwhile.
func (w *shardWork) reserve(ctx context.Context, r shardRun) chan struct{} {
	w.mu.Lock()
	earlier := w.running[r.name]
	w.mu.Unlock()
	if earlier != nil {
		select {
		case <-earlier:
		case <-r.wanted:
			w.passed(r.name)
			return nil
		case <-ctx.Done():
			return nil
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.running[r.name] = make(chan struct{})
	return w.running[r.name]
}

func (w *shardWork) finish(name string, done chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	close(done)
	delete(w.running, name)
}

// repeat calls the function until ctx ends or the shard is to be passed on. It returns an error
// if the member must leave.
func (w *shardWork) repeat(ctx context.Context, r shardRun) error {
	if r.lock.enterSection() != nil {
		return nil
	}
	defer r.lock.exitSection()
	cfg := &w.g.cfg
	failures := 0
	var wasFailing, wanted bool
	for ctx.Err() == nil {
		took, err := w.call(ctx, r)
		if err == nil || took >= cfg.TTL {
			failures = 0
		}
		failing := w.failing(r.name)
		if failing && !wasFailing {
			task.Signal(w.beganFailing)
		}
		wasFailing = failing
		wanted = (received(r.wanted) || wanted) && failing
		if err == nil {
			sleep(ctx, ctx, cfg.PollInterval)
			continue
		}
		failures++
		r.report(err, took)
		if err := w.checkLimit(r.name, failures, err); err != nil {
			return err
		}
		switch {
		case cfg.MaxFailures > 0 && took < cfg.TTL: // the member keeps the shard until it reaches that limit
			sleep(ctx, ctx, shardBackoff(failures))
		case wanted:
			w.passed(r.name)
			return nil
		default:
			wanted = r.backOff(ctx, failures)
		}
	}
	return nil
}

// backOff waits after a failure. It reports whether a successor has ended the wait.
func (r shardRun) backOff(ctx context.Context, failures int) (wanted bool) {
	timer := time.NewTimer(shardBackoff(failures))
	defer timer.Stop()
	select {
	case <-r.wanted:
		return true
	case <-timer.C:
	case <-ctx.Done():
	}
	return false
}

// received takes a pending signal from c, and reports whether there was one.
func received(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// checkLimit returns the error with which the member leaves after a failure, or nil if it stays.
func (w *shardWork) checkLimit(name string, failures int, cause error) error {
	limit := w.g.cfg.MaxFailures
	w.mu.Lock()
	if limit == 0 && !w.health.HasWorked(time.Now()) {
		limit = maxInitialFailures
		failures = w.health.OwnFailures(name) // the shard may have been passed on and taken back
	}
	w.mu.Unlock()
	if limit <= 0 || failures < limit {
		return nil
	}
	return fmt.Errorf("dlm: left shard group %q after %d failures in a row on shard %s: %w", w.g.name, failures, w.quote(name), cause)
}

// call calls the function once, with a context that ends when it returns. An error after the
// end of ctx is no failure, and is dropped.
func (w *shardWork) call(ctx context.Context, r shardRun) (took time.Duration, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// The lock's own context is the outermost, because its Err also checks the deadline.
	ctx = r.lock.Context(ctx)
	if ctx.Err() != nil {
		return 0, nil
	}
	began := time.Now()
	w.record(func(h *shard.Health) { h.Began(began, r.name) })
	outcome := shard.Interrupted
	defer w.record(func(h *shard.Health) { h.Ended(time.Now(), r.name, outcome) })
	err = w.fn(ctx, r.name)
	switch {
	case ctx.Err() != nil:
		err = nil
	case err != nil:
		outcome = shard.Failed
	default:
		outcome = shard.Succeeded
	}
	return time.Since(began), err
}

func (w *shardWork) record(update func(*shard.Health)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	update(w.health)
}

func (w *shardWork) acquired(name string) {
	w.record(func(h *shard.Health) { h.Acquired(time.Now(), name) })
}

func (w *shardWork) passed(name string) {
	w.record(func(h *shard.Health) { h.Passed(time.Now(), name) })
}

func (w *shardWork) failing(name string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.health.Failing(time.Now(), name)
}

func (w *shardWork) status(list *shard.List, roster shard.Roster, held map[int]bool) shard.Status {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.health.Prune(list, roster)
	return w.health.Status(time.Now(), list, held)
}

func (r shardRun) report(err error, took time.Duration) {
	reportShardFailure(r.lock, Event{Key: r.lock.Key, Token: r.lock.Token, Duration: took, Err: err})
}

// reportShardFailure passes an EventShardFailed to the observer of a lock's manager, which a
// wrapper would otherwise hide.
func reportShardFailure(lock *Lock, e Event) {
	if lock.g != nil {
		e.Kind = EventShardFailed
		lock.g.m.observe(e)
	}
}

// overruns returns an error if any function is still running.
func (w *shardWork) overruns() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.running) == 0 {
		return nil
	}
	return w.overrun(slices.Sorted(maps.Keys(w.running)))
}

func (w *shardWork) overrun(names []string) error {
	var quoted []string
	for _, name := range names {
		quoted = append(quoted, w.quote(name))
	}
	return fmt.Errorf("dlm: the functions of shards %v in group %q are still running after ShardConfig.DrainTimeout, %v",
		quoted, w.g.name, w.g.cfg.DrainTimeout)
}

// quote returns a shard's name as it appears in an error.
func (w *shardWork) quote(name string) string {
	if w.g.shards == shard.Named {
		return strconv.Quote(name)
	}
	return name
}
