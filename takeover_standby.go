package dlm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/sharing"
)

// standbyPoll is the longest pause between a standby's requests.
const standbyPoll = time.Second

var errWindowOver = errors.New("dlm: tick skipped: the window is over")

// standby is one call's attempt to become the runner of a tick.
//
// It polls the key, because a finished run keeps it and stores notify a waiter only when
// it is granted.
type standby struct {
	*Takeover
	key      string
	presence *presence

	sawHolder bool  // a read has found the key held
	sawRunner bool  // another node was running the tick
	lastErr   error // why the last poll did not get the lock, unless it was interrupted
}

// claim returns the tick's lock when this node is to run it.
func (t *Takeover) claim(ctx context.Context, key string, listed *presence) (*Lock, error) {
	cutoff := sharing.Cutoff(sharing.Start(ctx), t.window)
	waitCtx, cancel := context.WithDeadlineCause(ctx, cutoff, errWindowOver)
	defer cancel()
	s := standby{Takeover: t, key: key, presence: listed}
	lock, err := s.await(waitCtx)
	if err == nil && lock.AcquiredAt.After(cutoff) { // the process was paused, and the timer is late
		return nil, joinRelease(ctx, t.m, lock, fmt.Errorf("%w: %w", context.DeadlineExceeded, errWindowOver))
	}
	return lock, err
}

// await polls until it has the lock, the tick is not to be run, or ctx ends.
func (s *standby) await(ctx context.Context) (*Lock, error) {
	lock, err := s.try(ctx)
	if err == nil || s.mustGiveUp(err) || deniedByWrapper(err) || wrongTLS(err) {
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

func (s *standby) role() string { return sharing.RunRole(s.window, s.sawRunner) }

func (s *standby) try(ctx context.Context) (*Lock, error) {
	return s.m.Acquire(ctx, s.key, s.cfg.TTL, &AcquireOptions{NoWait: true, role: s.role()})
}

// poll reads the key, and requests it unless a run holds it. Without a lock or an error,
// it returns how long to pause before the next poll.
func (s *standby) poll(ctx context.Context) (*Lock, time.Duration, error) {
	pause := jitter(standbyPoll)
	info, err := s.read(ctx)
	if info == nil {
		return nil, pause, err
	}
	if len(info.Holders) == 0 {
		s.presence.hide() // it may count towards a limit on this client's locks
		lock, err := s.try(ctx)
		return lock, pause, s.afterRequest(ctx, err)
	}
	holder, state := sharing.TickHolder(info.Holders, s.m.Properties())
	if state == sharing.Blocked && info.Limit <= 1 { // a semaphore's queue admits no plain lock
		s.presence.hide() // the queue lists it
		lock, err := s.queue(ctx)
		return lock, pause, err
	}
	s.presence.show(ctx)
	if holder.Remaining > 0 {
		pause = min(pause, holder.Remaining+time.Millisecond)
	}
	return nil, pause, nil
}

// read returns the state of the key, or an error if the standby must give up. After a
// failure that can pass, it returns neither.
func (s *standby) read(ctx context.Context) (*LockInfo, error) {
	info, err := s.m.GetLock(ctx, s.key)
	if err != nil {
		return nil, s.afterRequest(ctx, err)
	}
	if len(info.Holders) == 0 {
		return info, nil
	}
	s.sawHolder = true
	holder, state := sharing.TickHolder(info.Holders, s.m.Properties())
	held := &LockConflictError{Key: s.key, Holder: holder.Owner, Remaining: max(holder.Remaining, 0)}
	switch state {
	case sharing.Claimed:
		return nil, held
	case sharing.Finished:
		return nil, fmt.Errorf("%w; the tick has finished", held)
	case sharing.Running:
		s.sawRunner = true
		s.lastErr = fmt.Errorf("%w; the tick is still running", held)
	case sharing.Blocked:
		s.lastErr = fmt.Errorf("%w; that lock is no run of the job, so the tick has not finished", held)
	}
	return info, nil
}

// queue waits in the key's queue, because other locks may follow each other without
// leaving the key free. It keeps reading the key, in case a node ahead of it runs the tick.
// After a failure that can pass, it returns neither a lock nor an error.
func (s *standby) queue(ctx context.Context) (*Lock, error) {
	opts := &AcquireOptions{role: s.role()}
	waitCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	var skip error
	var watcher sync.WaitGroup
	watcher.Go(func() {
		defer cancel()
		skip = s.watch(waitCtx)
	})
	lock, err := s.m.Acquire(waitCtx, s.key, s.cfg.TTL, opts)
	cancel()
	watcher.Wait()
	switch {
	case skip == nil:
		return lock, s.afterRequest(ctx, err)
	case err == nil:
		return nil, joinRelease(ctx, s.m, lock, skip)
	}
	return nil, skip
}

// watch reads the key until ctx ends, or returns why the standby must give up.
func (s *standby) watch(ctx context.Context) error {
	for {
		sleep(ctx, ctx, jitter(standbyPoll))
		if ctx.Err() != nil {
			return nil
		}
		if _, err := s.read(ctx); err != nil {
			return err
		}
	}
}

// afterRequest records a request's error, and returns it if the standby must give up.
func (s *standby) afterRequest(ctx context.Context, err error) error {
	if err == nil || s.mustGiveUp(err) {
		return err
	}
	if ctx.Err() == nil {
		s.lastErr = err
	}
	return nil
}

// mustGiveUp reports whether a request failed in a way that retrying cannot cure.
func (s *standby) mustGiveUp(err error) bool {
	if errors.As(err, new(*LimitError)) { // a semaphore is using the key for now
		return false
	}
	// Missing permissions fail a new call at once, but do not end a wait.
	return unrecoverable(err) || permanent(err) && !s.sawHolder
}

// deniedByWrapper reports whether err is the decision of a wrapper around the manager,
// such as a policy, and says nothing about the store.
func deniedByWrapper(err error) bool {
	fromStore := errors.As(err, new(*Error)) || errors.Is(err, ErrHeld) || errors.Is(err, ErrNotApplied)
	return !fromStore && !interrupted(err)
}

// wrongTLS reports whether client and server disagree about TLS. The daemon's client treats
// that as an outage, because another node may work. The errors are recognized by their text,
// so that this package does not link crypto/tls.
func wrongTLS(err error) bool {
	signs := []string{"tls: failed to verify", "tls: first record", "remote error: tls:", "write dlms://"}
	return slices.ContainsFunc(signs, func(sign string) bool { return strings.Contains(err.Error(), sign) })
}
