package dlm

import (
	"context"
	"errors"
	"time"
)

// releaseTimeout bounds the release at the end of WithDistributedLock.
const releaseTimeout = 5 * time.Second

// WithDistributedLock acquires the key, calls fn, and releases the lock when fn
// returns or panics. If the lock cannot be acquired, fn is not called.
//
// The context passed to fn is derived from ctx and is canceled if the lock is lost.
// fn should then stop, because another process may get the key. [LockFromContext]
// returns the lock, and with it the fencing token.
//
// The result joins fn's error with any error from the release. If the lock was lost
// while fn ran, it matches [ErrLost] even if fn returned nil, because the work may
// not have been exclusive.
//
// ctx limits the wait and fn, but not the release, which has its own timeout of 5s.
// [Manager.Close] cancels fn's context, and does not release the lock while fn runs.
func WithDistributedLock(
	ctx context.Context, m LockManager, key string, ttl time.Duration, fn func(ctx context.Context) error,
) (err error) {
	switch {
	case ctx == nil:
		return invalidf("context is nil")
	case m == nil:
		return invalidf("manager is nil")
	case fn == nil:
		return invalidf("function is nil")
	}
	lock, err := m.AcquireLock(ctx, key, ttl)
	if err != nil {
		return err
	}
	defer func() {
		// This also runs if fn panics.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
		defer cancel()
		err = errors.Join(err, m.ReleaseLock(ctx, lock))
	}()
	if err := lock.enterSection(); err != nil {
		return err
	}
	defer lock.exitSection()
	return fn(lock.Context(ctx))
}
