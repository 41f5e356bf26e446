package dlm

import (
	"context"
	"time"
)

// ReadWriteLock is a key that many readers or one writer can hold. Each holder gets
// an ordinary [Lock] with its own lease. Readers and writers draw their tokens from
// one rising sequence. A ReadWriteLock has no state, needs no closing, and is safe
// for concurrent use.
//
// On stores with FairQueue in their Properties, readers and writers share one queue
// in order of arrival, and adjacent readers enter together. Writers do not starve,
// because new readers queue behind a waiting writer. One slow reader with a writer
// behind it therefore blocks everyone.
//
// With an owner (see [WithOwner]), a reader can take another read lock at once, even
// if others are waiting. A writer that requests a read lock gets a nested lock with
// the same token and Mode Exclusive; the key stays exclusive until both are
// released. A reader that requests a write lock gets an [*UpgradeError]. Without an
// owner, a caller that requests a conflicting lock waits for itself until its
// context ends.
//
// [ReadWriteLock.Downgrade] turns a write lock into a read lock. There is no upgrade,
// because two upgrading readers would deadlock.
type ReadWriteLock struct {
	m   OptionsManager
	key string
}

// NewReadWriteLock returns the read-write lock on a key. It does not contact the
// store. The error matches [errors.ErrUnsupported] if the store has no shared locks,
// and [ErrInvalid] for an invalid argument.
func NewReadWriteLock(m OptionsManager, key string) (*ReadWriteLock, error) {
	if m == nil {
		return nil, invalidf("manager is nil")
	}
	if err := checkKey(key); err != nil {
		return nil, err
	}
	if p := m.Properties(); !p.SharedMode {
		return nil, unsupported("%s has no read-write locks", p.Name)
	}
	return &ReadWriteLock{m: m, key: key}, nil
}

// Key returns the lock's key.
func (rw *ReadWriteLock) Key() string { return rw.key }

// AcquireRead acquires a read lock, waiting until ctx ends. The TTL and the errors
// are those of [Manager.AcquireLock].
func (rw *ReadWriteLock) AcquireRead(ctx context.Context, ttl time.Duration) (*Lock, error) {
	return rw.m.Acquire(ctx, rw.key, ttl, &AcquireOptions{Shared: true})
}

// TryRead is like AcquireRead but does not wait. If the key has a writer or any
// waiter, the error matches [ErrHeld].
func (rw *ReadWriteLock) TryRead(ctx context.Context, ttl time.Duration) (*Lock, error) {
	return rw.m.Acquire(ctx, rw.key, ttl, &AcquireOptions{Shared: true, NoWait: true})
}

// AcquireWrite acquires the write lock, waiting until ctx ends. The TTL and the
// errors are those of [Manager.AcquireLock]. An owner that holds a read lock on the
// key gets an [*UpgradeError].
func (rw *ReadWriteLock) AcquireWrite(ctx context.Context, ttl time.Duration) (*Lock, error) {
	return rw.m.Acquire(ctx, rw.key, ttl, nil)
}

// TryWrite is like AcquireWrite but does not wait. If the key has any holder or
// waiter, the error matches [ErrHeld].
func (rw *ReadWriteLock) TryWrite(ctx context.Context, ttl time.Duration) (*Lock, error) {
	return rw.m.Acquire(ctx, rw.key, ttl, &AcquireOptions{NoWait: true})
}

// Downgrade atomically turns a write lock into a read lock. No writer can enter in
// between, and readers at the head of the queue are admitted. The read lock inherits
// the write lock's Value, Token, deadline and MaxHold limit, and is renewed as before.
//
// Finish writing first: the write lock ends, as if released, before the request is
// sent. Releasing it afterwards returns nil, or the loss if the store no longer had
// it. If ctx comes from the write lock's Context, Downgrade ignores its cancellation
// and runs until its deadline, for at most 5s.
//
// After an error that matches [ErrLost] or [ErrReleased], the caller holds no lock.
// ErrReleased means that the store did not respond before ctx ended or
// LockConfig.MaxRetries was reached, so Downgrade gave the lock up. If it could not
// confirm the release either, the error also matches [ErrIndeterminate], and the
// manager retries in the background until the lease expires.
//
// After any other error, the write lock is still held:
//
//   - [ErrInvalid]: lock is not a write lock of this key and manager, or its owner
//     (see [WithOwner]) has nested locks that it must release first.
//   - [errors.ErrUnsupported]: the store's Properties lack Downgrade, or the manager
//     is not a [DowngradeManager].
//   - The context's error: ctx ended before the downgrade began.
func (rw *ReadWriteLock) Downgrade(ctx context.Context, lock *Lock) (*Lock, error) {
	switch {
	case lock == nil:
		return nil, invalidf("lock is nil")
	case lock.Key != rw.key:
		return nil, invalidf("the lock is on %q, must be on %q", lock.Key, rw.key)
	}
	m, ok := rw.m.(DowngradeManager)
	if !ok {
		return nil, unsupported("a wrapper of %s cannot downgrade a lock", rw.m.Properties().Name)
	}
	return m.DowngradeLock(ctx, lock)
}
