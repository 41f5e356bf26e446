package patterntest

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/sharing"
)

var takeoverCases = []testCase{
	{"StandbyFinishesTheTick", standbyFinishesTheTick},
	{"OnlyARunFinishesTheTick", onlyARunFinishesTheTick},
}

// takeoverWindow is longer than any case, and allows a TTL that outlasts it too.
const takeoverWindow = 2 * ttl

func takeovers(t *testing.T, cfg *Config) {
	runIfSupported(t, cfg, takeoverCases, func(s *stage, c *client) bool {
		_, err := dlm.NewTakeover(c.OptionsManager, "job", takeoverWindow, nil)
		_, readErr := c.GetLock(s.ctx, "job")
		if props := c.Properties(); props.SessionLeases && !props.Detach || errors.Is(readErr, errors.ErrUnsupported) {
			if !errors.Is(err, errors.ErrUnsupported) {
				s.Errorf("NewTakeover: %v, want ErrUnsupported", err)
			}
			return false
		}
		return true
	})
}

// doTick starts a call of Do on a client. Its result is the token of its run, or 0.
func (s *stage) doTick(c *client, job func(ctx context.Context) error) *pending[int64] {
	s.Helper()
	t, err := dlm.NewTakeover(c.OptionsManager, "job", takeoverWindow, &dlm.TakeoverConfig{TTL: ttl})
	if err != nil {
		s.Fatal(err)
	}
	return begin(s, func(ctx context.Context) (token int64, err error) {
		err = t.Do(ctx, "tick", func(ctx context.Context) error {
			token = dlm.LockFromContext(ctx).Token
			return job(ctx)
		})
		return token, err
	})
}

// standbyFinishesTheTick checks that one standby replaces a runner that is shut down, and
// that the other standby and a late node see that run as finished.
func standbyFinishesTheTick(s *stage) {
	const poll = time.Second
	started, finish := make(chan struct{}, 4), make(chan struct{})
	job := func(ctx context.Context) error {
		started <- struct{}{}
		select {
		case <-finish:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	first := s.doTick(s.open(nil), job)
	next(s, "the first run", started)
	var standbys []*pending[int64]
	for range 2 {
		c := s.open(nil)
		standbys = append(standbys, s.doTick(c, job))
		next(s, "the standby's refusal", c.failed)
	}
	still(s, "a standby", standbys[0])
	_ = giveUp(s, first)
	// On a quorum, simultaneous tries may both be refused, and are repeated.
	nextWithin(s, poll, "the second run", started)
	close(finish)

	runs := 0
	for _, p := range standbys {
		nextWithin(s, poll, "a standby to return", p.done)
		switch {
		case p.err == nil && p.lock > first.lock:
			runs++
		case !errors.Is(p.err, dlm.ErrHeld) || p.lock != 0:
			s.Errorf("a standby returned %v, with token %d after %d", p.err, p.lock, first.lock)
		}
	}
	if runs != 1 {
		s.Errorf("%d standbys finished the tick, want 1", runs)
	}
	late := s.doTick(s.open(nil), job)
	s.over("the late node", late.done)
	if !errors.Is(late.err, dlm.ErrHeld) || late.lock != 0 {
		s.Errorf("the late node returned %v, with token %d; want it to skip the tick", late.err, late.lock)
	}
}

// onlyARunFinishesTheTick checks that a plain lock only delays the run, and that a waiter
// does not change how a tick reads.
func onlyARunFinishesTheTick(s *stage) {
	const key = "job@tick"
	other, runner := s.open(nil), s.open(nil)
	plain := func(ctx context.Context, ttl time.Duration) (*dlm.Lock, error) {
		return other.AcquireLock(ctx, key, ttl)
	}
	wantState := func(want sharing.Tick) {
		s.Helper()
		info, err := other.GetLock(s.ctx, key)
		if err != nil || len(info.Holders) != 1 {
			s.Fatalf("the key is %+v, %v; want one holder", info, err)
		}
		if holder, got := sharing.TickHolder(info.Holders, other.Properties()); got != want {
			s.Errorf("the holder %+v gives the state %d, want %d", holder, got, want)
		}
	}
	blocker := s.take(plain)
	started, finish := make(chan struct{}), make(chan struct{})
	run := s.doTick(runner, func(ctx context.Context) error {
		close(started)
		select {
		case <-finish:
		case <-ctx.Done():
		}
		return ctx.Err()
	})
	next(s, "the standby to queue", runner.waits)
	s.release(blocker)
	next(s, "the run", started)
	waiter := s.wait(other, plain)
	wantState(sharing.Running)

	close(finish)
	await(s, "the run", run)
	wantState(sharing.Finished)
	_ = giveUp(s, waiter)
}
