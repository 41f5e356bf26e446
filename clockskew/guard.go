package clockskew

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
)

// The sentinels of a [*RefusedError].
var (
	// ErrSkewed: the latest verdict other than [Unknown] is [Skewed].
	ErrSkewed = errors.New("clockskew: the clock is skewed")
	// ErrUnknown: no check has returned [Fine] within GuardOptions.MaxUnknown.
	ErrUnknown = errors.New("clockskew: the clock has not been found right for too long")
)

// RefusedError reports that a guard refused a new lock without calling the wrapped
// manager. It matches [dlm.ErrNotApplied], and [ErrSkewed] or [ErrUnknown].
type RefusedError struct {
	// Op is "acquire" or "try".
	Op string
	// Key is the key of the call.
	Key string
	// Result is the skewed result for ErrSkewed, and the latest for ErrUnknown.
	Result Result

	reason error
}

func (e *RefusedError) Error() string {
	return fmt.Sprintf("%s %q: %v: %v", e.Op, e.Key, e.reason, e.Result)
}

// Unwrap returns the reason and [dlm.ErrNotApplied].
func (e *RefusedError) Unwrap() []error { return []error{e.reason, dlm.ErrNotApplied} }

// GuardOptions configures a guard. Nil means the defaults.
type GuardOptions struct {
	// MaxUnknown also refuses new locks once this long has passed since the last
	// [Fine] result or the guard's creation, whichever is later. Time in suspend
	// does not count. From twice Options.Interval to 7 days. By default an
	// unverified clock is trusted.
	MaxUnknown time.Duration
}

const maxMaxUnknown = 7 * 24 * time.Hour

// gate decides on new locks, and lets everything else through.
type gate struct {
	m          dlm.LockManager
	c          *Checker
	maxUnknown time.Duration
	made       time.Time
}

func newGate(m dlm.LockManager, c *Checker, opts *GuardOptions) (*gate, error) {
	if c == nil {
		return nil, invalidf("checker is nil")
	}
	g := &gate{m: m, c: c, made: time.Now()}
	if opts != nil {
		g.maxUnknown = opts.MaxUnknown
	}
	if low := 2 * c.opts.Interval; g.maxUnknown != 0 && (g.maxUnknown < low || g.maxUnknown > maxMaxUnknown) {
		return nil, invalidf("GuardOptions.MaxUnknown is %v, must be 0 or between %v, twice Options.Interval, and %v",
			g.maxUnknown, low, maxMaxUnknown)
	}
	return g, nil
}

// admit decides on a new lock.
func (g *gate) admit(op, key string) error {
	decided := g.c.decided()
	if decided.Verdict == Skewed {
		return &RefusedError{Op: op, Key: key, Result: decided.clone(), reason: ErrSkewed}
	}
	if g.maxUnknown == 0 {
		return nil
	}
	since := g.made
	if decided.Time.After(since) {
		since = decided.Time
	}
	if time.Since(since) > g.maxUnknown {
		return &RefusedError{Op: op, Key: key, Result: g.c.Snapshot().Last, reason: ErrUnknown}
	}
	return nil
}

// AcquireLock calls [dlm.Manager.AcquireLock] or returns a [*RefusedError]. The
// verdict is checked once, before waiting. Re-entry (see [dlm.WithOwner]) counts
// as a new lock.
func (g *gate) AcquireLock(ctx context.Context, key string, ttl time.Duration) (*dlm.Lock, error) {
	if err := g.admit("acquire", key); err != nil {
		return nil, err
	}
	return g.m.AcquireLock(ctx, key, ttl)
}

// TryLock calls [dlm.Manager.TryLock] or returns a [*RefusedError].
func (g *gate) TryLock(ctx context.Context, key string, ttl time.Duration) (*dlm.Lock, error) {
	if err := g.admit("try", key); err != nil {
		return nil, err
	}
	return g.m.TryLock(ctx, key, ttl)
}

// ReleaseLock is [dlm.Manager.ReleaseLock]. It is never refused.
func (g *gate) ReleaseLock(ctx context.Context, lock *dlm.Lock) error {
	return g.m.ReleaseLock(ctx, lock)
}

// ExtendLock is [dlm.Manager.ExtendLock]. It is never refused.
func (g *gate) ExtendLock(ctx context.Context, lock *dlm.Lock, ttl time.Duration) error {
	return g.m.ExtendLock(ctx, lock, ttl)
}

// Guard wraps a [dlm.OptionsManager] and refuses new locks with a [*RefusedError]
// while the clock is skewed. All patterns work through it. It is safe for
// concurrent use. It has no Close method; close the wrapped manager.
//
// Keep [Checker.Run] running. After a [Skewed] result, only a [Fine] result admits
// locks again; an [Unknown] one does not.
type Guard struct {
	*gate
	m dlm.OptionsManager
}

// BasicGuard is [Guard] for a plain [dlm.LockManager]. It lacks Acquire, GetLock,
// DowngradeLock and Properties.
type BasicGuard struct {
	*gate
}

var (
	_ dlm.DowngradeManager = (*Guard)(nil)
	_ dlm.LockManager      = (*BasicGuard)(nil)
)

// NewGuard wraps m. Its errors match [dlm.ErrInvalid].
func NewGuard(m dlm.OptionsManager, c *Checker, opts *GuardOptions) (*Guard, error) {
	if m == nil {
		return nil, invalidf("manager is nil")
	}
	g, err := newGate(m, c, opts)
	if err != nil {
		return nil, err
	}
	return &Guard{gate: g, m: m}, nil
}

// NewBasicGuard is [NewGuard] for a plain [dlm.LockManager].
func NewBasicGuard(m dlm.LockManager, c *Checker, opts *GuardOptions) (*BasicGuard, error) {
	if m == nil {
		return nil, invalidf("manager is nil")
	}
	g, err := newGate(m, c, opts)
	if err != nil {
		return nil, err
	}
	return &BasicGuard{gate: g}, nil
}

// Acquire calls [dlm.Manager.Acquire] or returns a [*RefusedError].
func (g *Guard) Acquire(ctx context.Context, key string, ttl time.Duration, opts *dlm.AcquireOptions) (*dlm.Lock, error) {
	op := "acquire"
	if opts != nil && opts.NoWait {
		op = "try"
	}
	if err := g.admit(op, key); err != nil {
		return nil, err
	}
	return g.m.Acquire(ctx, key, ttl, opts)
}

// DowngradeLock is [dlm.Manager.DowngradeLock]. It is never refused, because the
// caller already holds the key. If the wrapped manager cannot downgrade, the error
// matches [errors.ErrUnsupported].
func (g *Guard) DowngradeLock(ctx context.Context, lock *dlm.Lock) (*dlm.Lock, error) {
	m, ok := g.m.(dlm.DowngradeManager)
	if !ok {
		return nil, fmt.Errorf("clockskew: the manager cannot downgrade a lock: %w", errors.ErrUnsupported)
	}
	return m.DowngradeLock(ctx, lock)
}

// GetLock is [dlm.Manager.GetLock]. It is never refused.
func (g *Guard) GetLock(ctx context.Context, key string) (*dlm.LockInfo, error) {
	return g.m.GetLock(ctx, key)
}

// Properties describes the store.
func (g *Guard) Properties() driver.Properties { return g.m.Properties() }
