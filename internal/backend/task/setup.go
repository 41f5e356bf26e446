package task

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/driver"
)

const (
	// setupTimeout limits one run of a setup.
	setupTimeout = time.Minute
	// setupPatience is the age at which a run may be stuck on a dead connection. The next
	// caller then starts another beside it.
	setupPatience = 8 * time.Second
)

// Setup is work that must succeed once before a backend's calls. It takes several round
// trips, for which no single call may have the time on a slow store. So a run goes on when
// its caller leaves, and later callers wait for it. Create it with [NewSetup].
type Setup struct {
	tasks  *Group
	work   func(context.Context) error
	done   atomic.Bool
	passed chan struct{} // closed after done is set

	mu     sync.Mutex
	latest *setupRun // nil unless it is running
}

type setupRun struct {
	started time.Time
	failed  chan struct{} // closed after err is set
	err     error
}

// NewSetup returns a setup that runs work in tasks. Runs can overlap.
func NewSetup(tasks *Group, work func(context.Context) error) *Setup {
	return &Setup{tasks: tasks, work: work, passed: make(chan struct{})}
}

// Passed reports whether a run has succeeded.
func (s *Setup) Passed() bool { return s.done.Load() }

// Pass records that the work is not needed any more.
func (s *Setup) Pass() {
	if !s.done.Swap(true) {
		close(s.passed)
	}
}

// Wait returns nil once a run has succeeded. It returns the error of a run that started
// during the call, or that of timeout if ctx ends first.
func (s *Setup) Wait(ctx context.Context, timeout func(context.Context) error) error {
	if s.Passed() {
		return nil
	}
	for called := time.Now(); !s.Passed(); {
		run := s.join(ctx)
		if run == nil {
			return driver.ErrClosed
		}
		select {
		case <-s.passed:
		case <-run.failed:
			if !run.started.Before(called) {
				return run.err
			}
		case <-ctx.Done():
			return timeout(ctx)
		}
	}
	return nil
}

// join returns the run to wait for, or nil if the backend is closed.
func (s *Setup) join(caller context.Context) *setupRun {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.latest != nil && time.Since(s.latest.started) < setupPatience {
		return s.latest
	}
	run := &setupRun{started: time.Now(), failed: make(chan struct{})}
	if !s.tasks.Go(func() { s.run(caller, run) }) {
		return nil
	}
	s.latest = run
	return run
}

func (s *Setup) run(caller context.Context, run *setupRun) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(caller), setupTimeout)
	defer cancel()
	defer context.AfterFunc(s.tasks.Context(), cancel)()
	err := s.work(ctx)
	if err == nil {
		s.Pass()
		return
	}
	if s.tasks.Stopped() {
		err = driver.ErrClosed
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.latest == run {
		s.latest = nil
	}
	run.err = err
	close(run.failed)
}
