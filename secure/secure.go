package secure

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
)

// Manager applies a [Policy] to a [dlm.OptionsManager]. All patterns, including
// semaphores and read-write locks, work through it. It is safe for concurrent use.
// It has no Close method; close the wrapped manager.
//
// Its methods return the wrapped manager's errors or a [*DeniedError]. For a nil
// context the error matches [dlm.ErrInvalid]. Panics of the wrapped manager and of
// the policy's functions reach the caller.
//
// Owner ids for re-entry (see [dlm.WithOwner]) are scoped to a client: two clients
// with the same owner id exclude each other.
type Manager struct {
	*gate
	m dlm.OptionsManager
}

// Basic is [Manager] for a plain [dlm.LockManager]. It lacks Acquire, GetLock,
// DowngradeLock and Properties.
type Basic struct {
	*gate
}

var (
	_ dlm.DowngradeManager = (*Manager)(nil)
	_ dlm.LockManager      = (*Basic)(nil)
)

// New wraps m with a policy. A nil p means the defaults. The error matches
// [dlm.ErrInvalid] and names the invalid field.
func New(m dlm.OptionsManager, p *Policy) (*Manager, error) {
	if m == nil {
		return nil, invalidf("manager is nil")
	}
	g, err := newGate(m, p)
	if err != nil {
		return nil, err
	}
	return &Manager{gate: g, m: m}, nil
}

// NewBasic is [New] for a plain [dlm.LockManager]. Policy.MaxHold must be zero,
// because that interface cannot pass it on.
func NewBasic(m dlm.LockManager, p *Policy) (*Basic, error) {
	if m == nil {
		return nil, invalidf("manager is nil")
	}
	g, err := newGate(m, p)
	if err != nil {
		return nil, err
	}
	if hold := g.policy.MaxHold; hold != 0 {
		return nil, invalidf("Policy.MaxHold is %v, must be 0 for a manager without options", hold)
	}
	return &Basic{gate: g}, nil
}

// plain acquires a lock without options.
func (g *gate) plain(
	ctx context.Context, op, key string, ttl time.Duration,
	ask func(context.Context, string, time.Duration) (*dlm.Lock, error),
) (*dlm.Lock, error) {
	c, err := g.admit(ctx, op, key)
	if err != nil {
		return nil, err
	}
	if err := c.checkTTL(ttl); err != nil {
		return nil, err
	}
	return c.acquire(ctx, func(ctx context.Context) (*dlm.Lock, error) { return ask(ctx, key, ttl) })
}

// ReleaseLock is [dlm.Manager.ReleaseLock]. It fails with ReasonNotHolder unless
// the context's client acquired the lock through this wrapper. Rates and quotas do
// not apply. It can be called again, also after the lock was lost.
func (g *gate) ReleaseLock(ctx context.Context, lock *dlm.Lock) error {
	if ctx == nil {
		return invalidf("context is nil")
	}
	if lock == nil {
		return invalidf("lock is nil")
	}
	c, err := g.begin(context.WithoutCancel(ctx), "release", lock.Key)
	if err != nil {
		return err
	}
	if err := c.own(lock); err != nil {
		return err
	}
	return g.m.ReleaseLock(ctx, lock)
}

// ExtendLock is [dlm.Manager.ExtendLock]. It fails with ReasonNotHolder unless the
// context's client acquired the lock through this wrapper. It counts against the
// client's rate, but not the total rate.
func (g *gate) ExtendLock(ctx context.Context, lock *dlm.Lock, ttl time.Duration) error {
	if lock == nil {
		return invalidf("lock is nil")
	}
	c, err := g.begin(ctx, "extend", lock.Key)
	if err != nil {
		return err
	}
	// Only holders get as far as the table of clients, since the rate of all
	// does not bound them here.
	if err := c.own(lock); err != nil {
		return err
	}
	if err := c.allow(false); err != nil {
		return err
	}
	if err := c.checkTTL(ttl); err != nil {
		return err
	}
	return g.m.ExtendLock(ctx, lock, ttl)
}

// Stats returns the current counts.
func (g *gate) Stats() Stats {
	g.mu.Lock()
	defer g.mu.Unlock()
	return Stats{Held: g.held, Waiting: g.waiting, Clients: len(g.table.clients)}
}

// AcquireLock is [dlm.Manager.AcquireLock] for the context's client. After
// Policy.MaxWait it returns a [*DeniedError] with ReasonWait. That error matches
// [context.DeadlineExceeded], and also [dlm.ErrHeld] if the key was held.
func (m *Manager) AcquireLock(ctx context.Context, key string, ttl time.Duration) (*dlm.Lock, error) {
	return m.Acquire(ctx, key, ttl, nil)
}

// TryLock is [dlm.Manager.TryLock] for the context's client. Policy.MaxWait applies.
func (m *Manager) TryLock(ctx context.Context, key string, ttl time.Duration) (*dlm.Lock, error) {
	return m.Acquire(ctx, key, ttl, &dlm.AcquireOptions{NoWait: true})
}

// Acquire is [dlm.Manager.Acquire] for the context's client. Policy.MaxWait applies.
func (m *Manager) Acquire(ctx context.Context, key string, ttl time.Duration, opts *dlm.AcquireOptions) (*dlm.Lock, error) {
	var o dlm.AcquireOptions
	if opts != nil {
		o = *opts
	}
	op := "acquire"
	if o.NoWait {
		op = "try"
	}
	c, err := m.admit(ctx, op, key)
	if err != nil {
		return nil, err
	}
	if err := c.checkTTL(ttl); err != nil {
		return nil, err
	}
	p := &m.policy
	o.Resize = o.Resize && p.Resize
	if o.Limit > p.MaxPermits {
		return nil, c.deny(ReasonPermits, 0, "AcquireOptions.Limit is %d, must be at most %d (Policy.MaxPermits)", o.Limit, p.MaxPermits)
	}
	if p.MaxHold > 0 {
		if o.MaxHold > p.MaxHold {
			return nil, c.deny(ReasonHold, 0, "AcquireOptions.MaxHold is %v, must be at most %v (Policy.MaxHold)", o.MaxHold, p.MaxHold)
		}
		if o.MaxHold == 0 {
			o.MaxHold = p.MaxHold
		}
	}
	return c.acquire(ctx, func(ctx context.Context) (*dlm.Lock, error) { return m.m.Acquire(ctx, key, ttl, &o) })
}

// DowngradeLock is [dlm.Manager.DowngradeLock], which [dlm.ReadWriteLock.Downgrade]
// calls. It has the same holder check and rate limit as ExtendLock. The read lock
// replaces the write lock in the quotas. If the wrapped manager cannot downgrade,
// the error matches [errors.ErrUnsupported].
func (m *Manager) DowngradeLock(ctx context.Context, lock *dlm.Lock) (*dlm.Lock, error) {
	if lock == nil {
		return nil, invalidf("lock is nil")
	}
	inner, ok := m.m.(dlm.DowngradeManager)
	if !ok {
		return nil, fmt.Errorf("secure: the manager cannot downgrade a lock: %w", errors.ErrUnsupported)
	}
	c, err := m.begin(ctx, "downgrade", lock.Key)
	if err != nil {
		return nil, err
	}
	if err := c.own(lock); err != nil {
		return nil, err
	}
	if err := c.allow(false); err != nil {
		return nil, err
	}
	return c.replace(lock, func() (*dlm.Lock, error) { return inner.DowngradeLock(ctx, lock) })
}

// GetLock is [dlm.Manager.GetLock] for a key that the context's client may use. The
// result includes other clients' locks on that key.
func (m *Manager) GetLock(ctx context.Context, key string) (*dlm.LockInfo, error) {
	if _, err := m.admit(ctx, "get", key); err != nil {
		return nil, err
	}
	return m.m.GetLock(ctx, key)
}

// AcquireLock is like [Manager.AcquireLock].
func (b *Basic) AcquireLock(ctx context.Context, key string, ttl time.Duration) (*dlm.Lock, error) {
	return b.plain(ctx, "acquire", key, ttl, b.m.AcquireLock)
}

// TryLock is like [Manager.TryLock].
func (b *Basic) TryLock(ctx context.Context, key string, ttl time.Duration) (*dlm.Lock, error) {
	return b.plain(ctx, "try", key, ttl, b.m.TryLock)
}

// Properties describes the store, without the features that the policy forbids.
func (m *Manager) Properties() driver.Properties {
	p := m.m.Properties()
	p.Resize = p.Resize && m.policy.Resize
	return p
}
