package dlm

import (
	"context"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/lease"
)

// Mode says whether a lock is exclusive or shared.
type Mode = driver.Mode

// The modes of a lock.
const (
	Exclusive = driver.Exclusive
	Shared    = driver.Shared
)

// Lock is an acquired lock. It is held until it is released or lost, and is
// never held again after that.
//
// A Lock is safe for concurrent use, and any goroutine may release it. Its
// exported fields do not change.
type Lock struct {
	// Key is the name that is locked.
	Key string
	// Value identifies this acquisition in the store. Only nested locks share a
	// value; see [WithOwner].
	Value string
	// Token is the fencing token. It is larger than the token of every earlier
	// lock on the key, at least 1, and below 2^53.
	Token int64
	// TTL is the granted time to live. It exceeds the requested one if the store
	// has a minimum or rounds up.
	TTL time.Duration
	// Mode is Exclusive or Shared.
	Mode Mode
	// AcquiredAt is the local time at which the lock was acquired.
	AcquiredAt time.Time

	g      *grant
	since  instant
	nested bool // it is not the grant's first lock
	done   chan struct{}

	// Manager.mu guards these fields.
	err           error // why the lock has ended; nil while it is held
	lost          bool  // err is a loss, not a release
	provisional   bool  // not yet returned to the caller, so it causes no events
	contexts      map[*lockContext]struct{}
	finalDeadline instant // the deadline at the time it ended
	release       releaseState
}

// end ends the lock, cancels its contexts and closes Done. Manager.mu is held.
func (l *Lock) end(err error, lost bool) {
	l.err, l.lost = err, lost
	l.finalDeadline = l.g.state.Deadline()
	cause := err
	if !lost {
		cause = context.Canceled
	}
	for c := range l.contexts {
		c.cancel(cause)
	}
	l.contexts = nil
	// Done closes last, so that whoever sees it closed also sees the contexts canceled.
	close(l.done)
}

// event returns an event about the lock.
func (l *Lock) event(kind EventKind, d time.Duration) Event {
	e := l.g.event(kind, l.Mode, l.TTL)
	e.Duration, e.Nested = d, l.nested && kind == EventAcquired
	return e
}

// check ends the lock if its deadline has passed. The lock's methods call it
// because the keeper's timer is late after the process was paused.
func (l *Lock) check() {
	m := l.g.m
	now := m.clock.exactly()
	m.mu.Lock()
	defer m.mu.Unlock()
	if l.err == nil {
		l.g.expire(now)
	}
}

// Deadline returns the local time until which the lock is certainly held,
// unless it is released by force. That is the time just before the request that
// acquired or last renewed it, plus the TTL, minus a drift margin of 1% and 1ms.
//
// Each renewal moves the deadline. It is earlier if MaxHold ends first, if the
// store's session is shorter than the TTL, and from a hand-over until the first
// renewal. Once the lock has ended, the deadline no longer changes.
//
// The result relies on the monotonic clock. Compare it with [time.Now], and do
// not send it to another process.
func (l *Lock) Deadline() time.Time {
	if l.g == nil {
		return time.Time{}
	}
	m := l.g.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if l.err != nil {
		return m.clock.time(l.finalDeadline)
	}
	return m.clock.time(l.g.state.Deadline())
}

var closedChan = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

// Done returns a channel that is closed when the lock ends: when Release is
// called, when the manager is closed, or when the lock is lost, which is at its
// deadline at the latest. Closing it never waits for the store.
//
// A process that was paused past the deadline (by a debugger, SIGSTOP or a
// suspend) can run briefly before the channel closes, although [Lock.Err]
// reports the loss at once. Only a resource that checks the Token is safe from
// such a process.
func (l *Lock) Done() <-chan struct{} {
	if l.g == nil {
		return closedChan
	}
	l.check()
	return l.done
}

// Err returns nil while the lock is held. Afterwards it always returns the same
// error, which matches [ErrReleased] or [ErrLost].
func (l *Lock) Err() error {
	if l.g == nil {
		return ErrReleased
	}
	l.check()
	l.g.m.mu.Lock()
	defer l.g.m.mu.Unlock()
	return l.err
}

// lockContext is a context that is canceled when its lock ends.
type lockContext struct {
	context.Context
	cancel context.CancelCauseFunc
	l      *Lock
}

// Err reports a passed deadline even if the keeper's timer is late.
func (c *lockContext) Err() error {
	// Package context calls Err when it derives a child from a context that has ended.
	// Extend and Downgrade derive theirs while they hold Manager.mu, which check takes.
	if err := c.Context.Err(); err != nil {
		return err
	}
	c.l.check()
	return c.Context.Err()
}

// lockKey is the context key of the innermost lock.
type lockKey struct{}

// Value also serves LockFromContext and Lock.ownContext.
func (c *lockContext) Value(key any) any {
	if key == any(c.l) || key == any(lockKey{}) {
		return c.l
	}
	return c.Context.Value(key)
}

// LockFromContext returns the lock whose [Lock.Context] created ctx or its
// nearest such ancestor, or nil. A function that runs under
// [WithDistributedLock] uses it to get its fencing token.
func LockFromContext(ctx context.Context) *Lock {
	l, _ := ctx.Value(lockKey{}).(*Lock)
	return l
}

// ownContext reports whether ctx derives from the lock's Context.
func (l *Lock) ownContext(ctx context.Context) bool { return ctx.Value(l) != nil }

// Context returns a child of parent that is canceled when the lock ends. After a
// loss, its [context.Cause] is a [*LostError], which matches [ErrLost]. After a
// release, the cause is [context.Canceled].
func (l *Lock) Context(parent context.Context) context.Context {
	ctx, cancel := context.WithCancelCause(parent)
	if l.g == nil {
		cancel(nil)
		return ctx
	}
	c := &lockContext{Context: ctx, cancel: cancel, l: l}
	l.check()
	m := l.g.m
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case l.lost:
		cancel(l.err)
	case l.err != nil:
		cancel(nil)
	default:
		if l.contexts == nil {
			l.contexts = make(map[*lockContext]struct{})
		}
		l.contexts[c] = struct{}{}
		// Drop the context if its parent ends first.
		context.AfterFunc(ctx, func() {
			m.mu.Lock()
			defer m.mu.Unlock()
			delete(l.contexts, c)
		})
	}
	return c
}

// Extend renews the lock for at least ttl from now. It never shortens the lock.
// If ttl exceeds the lock's TTL, later automatic renewals use it too.
//
// If the lock has ended, the error matches [ErrLost] or [ErrReleased]. If the
// store did not respond, it matches [ErrIndeterminate]; the lock is then still
// held and its deadline is unchanged. Extend may time out before ctx ends, to
// leave time for an automatic renewal.
func (l *Lock) Extend(ctx context.Context, ttl time.Duration) error {
	if l == nil || l.g == nil {
		return invalidf("lock is nil or was not acquired")
	}
	m := l.g.m
	return m.wrap("extend", l.Key, m.extend(ctx, l, ttl))
}

// Release ends the lock, which closes Done, and then releases it in the store.
// When it returns nil, the key is free or belongs to the next waiter. Of nested
// locks, only the last Release contacts the store.
//
// If the lock was already lost, the error matches [ErrLost], and no other holder
// is affected. If the store did not respond, the error matches
// [ErrIndeterminate], or [ErrNotApplied] if the release certainly had no effect.
// The manager then retries in the background, the key is free after one TTL at
// the latest, and Release may be called again. In all other cases, a second
// Release returns the result of the first.
//
// ctx can derive from this lock's [Lock.Context], although Release cancels that
// context. The request to the store then runs until ctx's deadline, for at most 5s.
func (l *Lock) Release(ctx context.Context) error {
	if l == nil || l.g == nil {
		return invalidf("lock is nil or was not acquired")
	}
	m := l.g.m
	return m.wrap("release", l.Key, m.release(ctx, l))
}

// String returns the lock's key, token and value.
func (l *Lock) String() string {
	return fmt.Sprintf("lock %q (token %d, %s)", l.Key, l.Token, l.Value)
}

// untilGrace returns the time until the lock's grace period begins, unless it is renewed.
func (l *Lock) untilGrace(grace lease.Grace) time.Duration {
	if l.g == nil {
		return 0
	}
	m := l.g.m
	m.mu.Lock()
	defer m.mu.Unlock()
	slow := max(m.timeouts.answered.Slowest(), m.renewer.latency.Slowest())
	return l.g.state.GraceStart(grace, slow) - m.clock.exactly()
}

// keep makes Manager.Close leave the lease in the store until its TTL ends. A lease
// that belongs to a session still ends with that session.
func (l *Lock) keep() {
	if l.g == nil {
		return
	}
	l.g.m.mu.Lock()
	defer l.g.m.mu.Unlock()
	l.g.shutdown.keep = true
}

// ofSession reports whether the lease ends with its manager, regardless of its TTL.
func (l *Lock) ofSession() bool { return l.g != nil && l.g.m.props.SessionLeases }

// finalize stops renewing the lock if its deadline is not before until. It does nothing
// for a lease that belongs to a session, because the session may end sooner.
func (l *Lock) finalize(until time.Time) {
	if l.g == nil || l.ofSession() || l.Deadline().Before(until) {
		return
	}
	l.g.m.mu.Lock()
	defer l.g.m.mu.Unlock()
	l.g.state.StopRenewal()
	l.g.m.keeper.schedule(l.g)
}
