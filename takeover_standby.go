package dlm

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/internal/lease"
	"github.com/go-dlm/dlm/internal/sharing"
)

// standbyPoll is the longest pause between a standby's requests.
const standbyPoll = time.Second

var errWindowOver = errors.New("dlm: tick skipped: the window is over, so another node may have finished it")

// standby is one call's attempt to become the runner of a tick.
//
// It polls instead of waiting in the key's queue. A finished run keeps the key, and
// stores notify a waiter only when it is granted.
type standby struct {
	*Takeover
	key string

	sawRunner bool  // another node was running the tick
	lastErr   error // why the last poll did not get the lock, unless it was interrupted
}

// claim returns the tick's lock when this node is to run it.
func (t *Takeover) claim(ctx context.Context, key string) (*Lock, error) {
	// A run that finishes after this moment keeps its key for a window from then. So a key
	// that is free before the cutoff has no finished run that this standby failed to see.
	cutoff := time.Now().Add(t.window - lease.DriftMargin(t.window))
	waitCtx, cancel := context.WithDeadlineCause(ctx, cutoff, errWindowOver)
	defer cancel()
	s := standby{Takeover: t, key: key}
	lock, err := s.await(waitCtx)
	if err == nil && lock.AcquiredAt.After(cutoff) { // the process was paused, and the timer is late
		return nil, joinRelease(ctx, t.m, lock, fmt.Errorf("%w: %w", context.DeadlineExceeded, errWindowOver))
	}
	return lock, err
}

// await polls until it has the lock, the tick is not to be run, or ctx ends.
func (s *standby) await(ctx context.Context) (*Lock, error) {
	lock, err := s.try(ctx)
	if !errors.Is(err, ErrHeld) {
		return lock, err
	}
	s.lastErr = err
	for ctx.Err() == nil {
		lock, pause, err := s.poll(ctx)
		if lock != nil || err != nil {
			return lock, err
		}
		sleep(ctx, ctx, pause)
	}
	if errors.Is(s.lastErr, ErrHeld) && errors.Is(context.Cause(ctx), errWindowOver) {
		return nil, s.lastErr
	}
	return nil, fmt.Errorf("%w; %w", ctxErr(ctx), s.lastErr)
}

func (s *standby) try(ctx context.Context) (*Lock, error) {
	return s.m.Acquire(ctx, s.key, s.cfg.TTL, &AcquireOptions{NoWait: true, role: sharing.RunRole(s.window, s.sawRunner)})
}

// poll reads the key, and tries it if it is free. Without a lock or an error, it returns
// how long to pause before the next poll.
func (s *standby) poll(ctx context.Context) (*Lock, time.Duration, error) {
	pause := jitter(standbyPoll)
	info, err := s.m.GetLock(ctx, s.key)
	if err != nil {
		return nil, pause, s.afterFailure(ctx, err)
	}
	if len(info.Holders) == 0 {
		lock, err := s.try(ctx)
		if err != nil {
			return nil, pause, s.afterFailure(ctx, err)
		}
		return lock, 0, nil
	}
	holder := info.Holders[0]
	held := &LockConflictError{Key: s.key, Holder: holder.Owner, Remaining: max(holder.Remaining, 0)}
	switch sharing.TickState(holder) {
	case sharing.Claimed:
		return nil, 0, held
	case sharing.Finished:
		return nil, 0, fmt.Errorf("%w; the tick has finished", held)
	}
	s.sawRunner, s.lastErr = true, fmt.Errorf("%w; the tick is still running", held)
	if holder.Remaining > 0 {
		pause = min(pause, holder.Remaining+time.Millisecond)
	}
	return nil, pause, nil
}

// afterFailure records a failed request, and returns its error if the standby must give up.
func (s *standby) afterFailure(ctx context.Context, err error) error {
	// Missing permissions fail a new call at once, but do not end a wait.
	if unrecoverable(err) || permanent(err) && !s.sawRunner {
		return err
	}
	if ctx.Err() == nil {
		s.lastErr = err
	}
	return nil
}
