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
// An error does not mean that fn was not called: [OutcomeOf] reports whether it ran. The
// result joins fn's error with any error from the release. If the lock was lost while fn
// ran, it matches [ErrLost] even if fn returned nil, because the work may not have been
// exclusive. A failed release never makes it match [ErrNotApplied], [ErrInvalid] or
// [context.DeadlineExceeded].
//
// ctx limits the wait and fn, but not the release, which has its own timeout of 5s.
// [Manager.Close] cancels fn's context, and does not release the lock while fn runs.
// [WithDistributedLockOptions] can limit the wait alone.
func WithDistributedLock(
	ctx context.Context, m LockManager, key string, ttl time.Duration, fn func(ctx context.Context) error,
) error {
	return withLock(ctx, m, fn, func() (*Lock, error) { return m.AcquireLock(ctx, key, ttl) })
}

// WithDistributedLockOptions is like [WithDistributedLock], with the options of
// [Manager.Acquire]. MaxWait limits the wait but not fn, and NoWait only tries the key.
// If the key stays held, fn is not called and the error matches [ErrHeld].
func WithDistributedLockOptions(
	ctx context.Context, m OptionsManager, key string, ttl time.Duration, opts *AcquireOptions, fn func(ctx context.Context) error,
) error {
	return withLock(ctx, m, fn, func() (*Lock, error) { return m.Acquire(ctx, key, ttl, opts) })
}

// withLock calls fn under the lock that acquire returns.
func withLock(ctx context.Context, m LockManager, fn func(ctx context.Context) error, acquire func() (*Lock, error)) (err error) {
	switch {
	case ctx == nil:
		return invalidf("context is nil")
	case m == nil:
		return invalidf("manager is nil")
	case fn == nil:
		return invalidf("function is nil")
	}
	lock, err := acquire()
	if err != nil {
		return notRun(err)
	}
	if err := lock.enterSection(); err != nil {
		return notRun(joinRelease(ctx, m, lock, err))
	}
	// This also runs if fn panics.
	defer func() { err = afterRun(err, joinRelease(ctx, m, lock, nil)) }()
	defer lock.exitSection()
	return fn(lock.Context(ctx))
}

// joinRelease releases a lock, even if ctx has ended, and joins the result to err.
func joinRelease(ctx context.Context, m LockManager, lock *Lock, err error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	return errors.Join(err, m.ReleaseLock(ctx, lock))
}
