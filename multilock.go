package dlm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/lease"
)

// MaxMultiKeys is the maximum number of distinct keys in a [MultiLock].
const MaxMultiKeys = 64

// MultiLock is a set of locks that are acquired and released together. It is held
// while all of them are. [AcquireMulti], [TryMulti] and [AcquireItems] return one. It
// is safe for concurrent use.
//
// Always call Release, even after a loss. Losing one key ends the MultiLock, but the
// other keys stay locked and renewed until Release, so that they remain protected
// while the caller stops its work.
type MultiLock struct {
	m     LockManager
	locks []*Lock // sorted by key
	done  <-chan struct{}

	mu  sync.Mutex
	err error // why it is no longer held, nil while it is
}

// AcquireMulti acquires all the keys or none, waiting until ctx ends. The locks
// outlive ctx. Duplicate keys count once, and at most [MaxMultiKeys] distinct keys
// are allowed.
//
// Keys are acquired one by one in byte order, so callers that take all their keys in
// one call cannot deadlock. A caller that already holds other locks can; see
// [WithOwner] for deadlock detection. While AcquireMulti waits for a key, it holds
// the earlier ones. It renews them even if LockConfig.AutoRenew is Off, so that all
// have nearly the full TTL left when it returns.
//
// As an optimization, free keys are acquired in one request if m is a [*Manager] and
// its Properties have MultiAcquire. If the context's owner already holds one of the
// keys, they are acquired one by one, and that key is re-entered.
//
// On failure, AcquireMulti releases what it has acquired and returns the error of the
// key that failed, or [ErrLost] if an earlier key was lost during the wait. If it
// cannot confirm the releases, the error also matches [ErrIndeterminate], and the
// manager retries in the background until the leases expire.
func AcquireMulti(ctx context.Context, m LockManager, keys []string, ttl time.Duration) (*MultiLock, error) {
	if m == nil {
		return nil, invalidf("manager is nil")
	}
	return acquireMulti(ctx, m, false, keys, ttl)
}

// TryMulti is like [AcquireMulti] but does not wait. If any key is held or has
// waiters, the error matches [ErrHeld] and no key stays locked.
func TryMulti(ctx context.Context, m LockManager, keys []string, ttl time.Duration) (*MultiLock, error) {
	if m == nil {
		return nil, invalidf("manager is nil")
	}
	return acquireMulti(ctx, m, true, keys, ttl)
}

// take acquires one key.
type take func(ctx context.Context, key string, ttl time.Duration) (*Lock, error)

func acquireMulti(ctx context.Context, m LockManager, noWait bool, keys []string, ttl time.Duration) (*MultiLock, error) {
	if ctx == nil {
		return nil, invalidf("context is nil")
	}
	keys, err := multiKeys(keys)
	if err != nil {
		return nil, err
	}
	if err := checkTTL(ttl); err != nil {
		return nil, err
	}
	l := &MultiLock{m: m}
	done := false
	if manager, ok := m.(*Manager); ok && manager.multi != nil && len(keys) > 1 {
		l.locks, done, err = manager.acquireAtomically(ctx, keys, ttl, noWait)
	}
	if !done {
		one := take(m.AcquireLock)
		if noWait {
			one = m.TryLock
		}
		left := err
		if err = l.takeAll(ctx, one, keys, ttl); err != nil && left != nil {
			err = fmt.Errorf("%w; %w", err, left)
		}
	}
	if err == nil {
		err = l.freshen(ctx, ttl)
	}
	if err != nil {
		return nil, l.giveBack(ctx, err)
	}
	l.done = l.chain(context.Background()).Done()
	return l, nil
}

// multiKeys validates the keys and returns them sorted, without duplicates.
func multiKeys(keys []string) ([]string, error) {
	for i, key := range keys {
		if checkKey(key) != nil {
			return nil, checkKeyAs(fmt.Sprintf("keys[%d]", i), key)
		}
	}
	keys = slices.Clone(keys)
	slices.Sort(keys)
	keys = slices.Compact(keys)
	if n := len(keys); n < 1 || n > MaxMultiKeys {
		return nil, invalidf("there are %d different keys, must be between 1 and %d", n, MaxMultiKeys)
	}
	return keys, nil
}

// takeAll takes the keys in turn.
func (l *MultiLock) takeAll(ctx context.Context, one take, keys []string, ttl time.Duration) error {
	// Losing a key that is already held cancels the wait for the next.
	waitCtx, cancel := context.WithCancel(ctx)
	var prolonging sync.WaitGroup
	defer prolonging.Wait()
	defer cancel()
	for i, key := range keys {
		lock, err := one(waitCtx, key, ttl)
		if err != nil {
			if lost := l.lost(); lost != nil && ctx.Err() == nil {
				lost = fmt.Errorf("while %q was waited for: %w", key, lost)
				if errors.Is(err, ErrIndeterminate) {
					return fmt.Errorf("%w; %w", lost, err)
				}
				return lost
			}
			return err
		}
		l.locks = append(l.locks, lock)
		if i == len(keys)-1 {
			break
		}
		//lint:ignore fatcontext there are few, and they end with the call
		waitCtx = lock.Context(waitCtx)
		if !lock.renews() {
			lockCtx := waitCtx
			prolonging.Go(func() {
				l.prolong(lockCtx, lock, ttl)
			})
		}
	}
	return nil
}

// renews says whether the manager renews the lock by itself.
func (l *Lock) renews() bool { return l.g != nil && l.g.m.cfg.AutoRenew != Off }

// prolong renews a lock without automatic renewal until ctx ends. It waits a third of
// the remaining time between attempts, so retries get faster near the deadline.
func (l *MultiLock) prolong(ctx context.Context, lock *Lock, ttl time.Duration) {
	const shortest = 100 * time.Microsecond
	for ctx.Err() == nil {
		sleep(ctx, ctx, max(time.Until(lock.Deadline())/3, shortest))
		// The error is not needed: a loss cancels the wait, and takeAll reports it.
		callCtx, cancel := context.WithTimeout(ctx, max(time.Until(lock.Deadline())/2, shortest))
		_ = l.m.ExtendLock(callCtx, lock, ttl)
		cancel()
	}
}

// freshen checks that all locks are still held. Without automatic renewal, it extends
// them if one has used more than a tenth of its TTL.
func (l *MultiLock) freshen(ctx context.Context, ttl time.Duration) error {
	old := func(lock *Lock) bool {
		return !lock.renews() && time.Until(lock.Deadline()) < lock.TTL-lease.DriftMargin(lock.TTL)-lock.TTL/10
	}
	if len(l.locks) == 1 || !slices.ContainsFunc(l.locks, old) {
		return l.lost()
	}
	// Extend all of them, because the others age during the request.
	err := l.each(func(lock *Lock) error {
		if lock.renews() {
			return nil
		}
		err := l.m.ExtendLock(ctx, lock, ttl)
		if errors.Is(err, ErrIndeterminate) { // not wrapped: the locks are released next, so the outcome is known
			return fmt.Errorf("extending %q in the end: %v", lock.Key, err)
		}
		return err
	})
	if err != nil && ctx.Err() != nil {
		err = errors.Join(ctxErr(ctx), err)
	}
	return errors.Join(err, l.lost())
}

// lost returns the loss of one of the locks, or nil.
func (l *MultiLock) lost() error {
	for _, lock := range l.locks {
		if err := lock.Err(); errors.Is(err, ErrLost) {
			return err
		}
	}
	return nil
}

// giveBack releases the locks of an acquisition that failed with err.
func (l *MultiLock) giveBack(ctx context.Context, err error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawTimeout)
	defer cancel()
	left := l.each(func(lock *Lock) error {
		if err := l.m.ReleaseLock(ctx, lock); !errors.Is(err, ErrLost) {
			return err
		}
		return nil // a lost lock needs no release
	})
	if left != nil {
		return fmt.Errorf("%w; %w", err, unconfirmed("giving back", left))
	}
	return err
}

// each calls f for all locks concurrently, and joins the errors in key order.
func (l *MultiLock) each(f func(*Lock) error) error {
	errs := make([]error, len(l.locks))
	var wg sync.WaitGroup
	for i, lock := range l.locks {
		if i == len(l.locks)-1 {
			errs[i] = f(lock)
			break
		}
		wg.Go(func() {
			errs[i] = f(lock)
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// Keys returns the distinct keys in byte order.
func (l *MultiLock) Keys() []string {
	keys := make([]string, len(l.locks))
	for i, lock := range l.locks {
		keys[i] = lock.Key
	}
	return keys
}

// Locks returns the individual locks, in the order of [MultiLock.Keys]. Do not release
// them one by one; use [MultiLock.Release].
func (l *MultiLock) Locks() []*Lock { return slices.Clone(l.locks) }

// Token returns the fencing token of a key, or 0 if the key is not part of l. Tokens
// of different keys are not comparable.
func (l *MultiLock) Token(key string) int64 {
	for _, lock := range l.locks {
		if lock.Key == key {
			return lock.Token
		}
	}
	return 0
}

// Deadline returns the earliest [Lock.Deadline] of the locks.
func (l *MultiLock) Deadline() time.Time {
	var first time.Time
	for i, lock := range l.locks {
		if d := lock.Deadline(); i == 0 || d.Before(first) {
			first = d
		}
	}
	return first
}

// Done returns a channel that is closed when Release is called, the manager is
// closed, or any of the locks is lost. See [Lock.Done] for its limits.
func (l *MultiLock) Done() <-chan struct{} {
	if l.done == nil {
		return closedChan
	}
	l.check()
	return l.done
}

// check ends the locks whose deadline has passed, even if their timers are late.
func (l *MultiLock) check() {
	for _, lock := range l.locks {
		lock.check()
	}
}

// Err returns nil while all the locks are held. After that it always returns the same
// error: [ErrReleased], or the [*LostError] of a lost key, which matches [ErrLost].
func (l *MultiLock) Err() error { return l.over(nil) }

// over returns why l is no longer held. If it is still held, ending becomes the
// reason; a nil ending changes nothing.
func (l *MultiLock) over(ending error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return l.err
	}
	if l.done == nil {
		ending = ErrReleased // never acquired
	}
	if l.err = l.lost(); l.err == nil {
		l.err = ending
	}
	return l.err
}

// Context returns a context that is canceled when parent is, or when l is no longer
// held. After a loss, its [context.Cause] is the key's [*LostError]; after a release,
// it is [context.Canceled]. [LockFromContext] returns nil for it; use
// [MultiLock.Token] for the tokens.
func (l *MultiLock) Context(parent context.Context) context.Context {
	if l.done == nil {
		ctx, cancel := context.WithCancel(parent)
		cancel()
		return ctx
	}
	return &multiContext{Context: l.chain(parent), l: l}
}

// chain returns a context that ends with the parent or with one of the locks.
func (l *MultiLock) chain(ctx context.Context) context.Context {
	for _, lock := range l.locks {
		//lint:ignore fatcontext there are few, and none is kept
		ctx = lock.Context(ctx)
	}
	return ctx
}

// multiContext ends with its lock.
type multiContext struct {
	context.Context
	l *MultiLock
}

// Err makes the context end on time even if the timers are late.
func (c *multiContext) Err() error {
	c.l.check()
	return c.Context.Err()
}

// Value hides the locks from LockFromContext.
func (c *multiContext) Value(key any) any {
	if key == any(lockKey{}) {
		return nil
	}
	return c.Context.Value(key)
}

// Extend calls [Lock.Extend] for each lock and joins the errors. If one matches
// [ErrLost], the MultiLock is lost. After any other error, only some locks may have
// been extended, and [MultiLock.Deadline] remains correct.
func (l *MultiLock) Extend(ctx context.Context, ttl time.Duration) error {
	if l == nil || l.done == nil {
		return invalidf("lock is nil or was not acquired")
	}
	if err := l.Err(); err != nil {
		return err
	}
	return l.each(func(lock *Lock) error { return l.m.ExtendLock(ctx, lock, ttl) })
}

// Release calls [Lock.Release] for each lock, even if some fail, and joins the errors.
// If a key was lost, the error matches [ErrLost] and the other keys are still
// released. A second call retries only the releases that the store did not confirm.
//
// If ctx comes from [MultiLock.Context], Release ignores the cancellation that a
// release or a loss causes, and runs until ctx's deadline, for at most 5s.
func (l *MultiLock) Release(ctx context.Context) error {
	if l == nil || l.done == nil {
		return invalidf("lock is nil or was not acquired")
	}
	if ctx == nil {
		return invalidf("context is nil")
	}
	if l.endsContext(ctx) {
		var cancel context.CancelFunc
		ctx, cancel = releaseContext(ctx)
		defer cancel()
	}
	_ = l.over(ErrReleased)
	return l.each(func(lock *Lock) error { return l.m.ReleaseLock(ctx, lock) })
}

// endsContext reports whether ctx derives from one of the locks, and is live or was
// canceled by a loss. Its cancellation must then not abort the releases.
func (l *MultiLock) endsContext(ctx context.Context) bool {
	if !slices.ContainsFunc(l.locks, func(lock *Lock) bool { return lock.ownContext(ctx) }) {
		return false
	}
	if ctx.Err() == nil {
		return true
	}
	cause := context.Cause(ctx)
	return slices.ContainsFunc(l.locks, func(lock *Lock) bool {
		err := lock.Err()
		return errors.Is(err, ErrLost) && errors.Is(cause, err)
	})
}
