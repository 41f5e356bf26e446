package dlm

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/tokenoffset"
	"github.com/go-dlm/dlm/internal/lease"
)

// LockManager is the interface for code that takes plain locks. [*Manager] and its
// wrappers implement it. The locks that it returns must come from a [Manager].
type LockManager interface {
	// AcquireLock acquires the key, waiting in its queue until ctx ends.
	AcquireLock(ctx context.Context, key string, ttl time.Duration) (*Lock, error)
	// TryLock acquires the key without waiting. If the key is not free, the error
	// matches [ErrHeld].
	TryLock(ctx context.Context, key string, ttl time.Duration) (*Lock, error)
	// ReleaseLock releases a lock; see [Lock.Release].
	ReleaseLock(ctx context.Context, lock *Lock) error
	// ExtendLock renews a lock; see [Lock.Extend].
	ExtendLock(ctx context.Context, lock *Lock, ttl time.Duration) error
}

// OptionsManager is a [LockManager] that accepts [AcquireOptions]. Semaphores and
// read-write locks require it. [*Manager] implements it, and a wrapper must
// implement it to support those patterns.
type OptionsManager interface {
	LockManager
	// Acquire acquires the key with options; see [Manager.Acquire].
	Acquire(ctx context.Context, key string, ttl time.Duration, opts *AcquireOptions) (*Lock, error)
	// GetLock returns the key's holders and waiters; see [Manager.GetLock].
	GetLock(ctx context.Context, key string) (*LockInfo, error)
	// Properties describes the backend.
	Properties() driver.Properties
}

// Manager acquires, renews and releases locks on one store. It is safe for
// concurrent use. Share one Manager within a program: it renews all its locks in
// batches, and one subscription serves all its waiters. Close it when done.
//
// A process that is paused for longer than a lock's TTL can resume and act before
// it learns of the loss. To prevent that, have the protected resource check
// [Lock.Token].
type Manager struct {
	backend driver.Backend
	// The backend's optional interfaces. Each can be nil.
	notifier   driver.Notifier
	inspector  driver.Inspector
	forcer     driver.Forcer
	checker    driver.Checker
	downgrader driver.Downgrader
	multi      driver.MultiAcquirer
	resizer    driver.Resizer

	props  driver.Properties
	cfg    LockConfig
	policy lease.Policy
	id     string // names the subscription
	clock  clock

	ctx    context.Context // ends when the manager closes
	cancel context.CancelCauseFunc

	// These synchronize themselves.
	calls    sync.WaitGroup // running methods and background goroutines
	timeouts callTimeouts
	listings chan struct{} // has an element for each running ListLocks
	cleaner  cleaner
	events   eventQueue

	mu           sync.Mutex // guards the rest, and all grants and locks
	closed       bool
	keeper       keeper
	renewer      renewer
	subscription subscription
	grants       map[string]*grant    // held grants, by value
	waiters      map[string]*waiter   // by value
	pollers      map[string][]*waiter // waiters without a subscription, by key, in ticket order
	owned        map[ownedKey]*owned  // for re-entry
	watched      map[string][]*grant  // for Lock.Wanted, by key; nil unless watchWaiters is running
}

var _ DowngradeManager = (*Manager)(nil)

// NewManager returns a manager that uses backend. A nil cfg selects the defaults.
// The backend is closed when the manager is closed, or at once if NewManager fails.
//
// NewManager is for authors of backends. Applications call NewLockManager in a
// backend's package.
func NewManager(backend driver.Backend, cfg *LockConfig) (*Manager, error) {
	if backend == nil {
		return nil, invalidf("backend is nil")
	}
	conf, err := cfg.withDefaults()
	if err != nil {
		return nil, errors.Join(err, backend.Close())
	}
	backend, err = tokenoffset.Apply(backend)
	if err != nil {
		return nil, err
	}
	m := &Manager{
		backend: backend,
		props:   backend.Properties(),
		cfg:     conf,
		clock:   newClock(),
		grants:  make(map[string]*grant),
		waiters: make(map[string]*waiter),
		pollers: make(map[string][]*waiter),
		owned:   make(map[ownedKey]*owned),
	}
	m.notifier, _ = driver.As[driver.Notifier](backend)
	m.inspector, _ = driver.As[driver.Inspector](backend)
	m.forcer, _ = driver.As[driver.Forcer](backend)
	m.checker, _ = driver.As[driver.Checker](backend)
	if m.props.Downgrade {
		m.downgrader, _ = driver.As[driver.Downgrader](backend)
	}
	if m.props.MultiAcquire {
		m.multi, _ = driver.As[driver.MultiAcquirer](backend)
	}
	if m.props.Resize {
		m.resizer, _ = driver.As[driver.Resizer](backend)
	}
	m.id = newValue(conf.Label)
	m.ctx, m.cancel = context.WithCancelCause(context.Background())
	m.timeouts.setUp(m.cfg.CallTimeout, cfg != nil && cfg.CallTimeout != 0)
	m.listings = make(chan struct{}, maxListings)
	m.policy = newPolicy(&m.cfg, &m.props)
	m.keeper = keeper{m: m, wakeup: make(chan struct{}, 1)}
	m.renewer = newRenewer(m)
	m.calls.Go(func() {
		m.keeper.run(m.ctx)
	})
	return m, nil
}

func newPolicy(cfg *LockConfig, props *driver.Properties) lease.Policy {
	return lease.Policy{
		AutoRenew:      cfg.AutoRenew != Off,
		RenewInterval:  cfg.RenewInterval,
		RetryInterval:  cfg.RetryInterval,
		MaxRetries:     cfg.MaxRetries,
		CallTimeout:    cfg.CallTimeout,
		Haste:          rand.Float64(),
		Sessions:       props.SessionLeases,
		LivenessWindow: props.LivenessWindow,
		PollInterval:   props.PollInterval,
		Rand:           rand.N[time.Duration],
	}
}

// Properties describes the backend: its name, its limits and the features that it
// supports.
func (m *Manager) Properties() driver.Properties { return m.props }

// AcquireLock acquires the key for at least ttl. If the key is held, it waits in
// the key's queue. The context limits only this call, not the life of the lock.
// Unless LockConfig.AutoRenew is Off, the lock is renewed until it is released.
//
// If ctx ends first, the error matches the context's error, and also [ErrHeld] if
// the key was held. The call first withdraws its request, and waits up to 500ms for
// that. If the store cannot be reached, the error wraps the store's.
// If waiting would cause a deadlock, it can match [ErrDeadlock]; see [WithOwner].
//
// A failed call leaves nothing in the store. If the store did not confirm that,
// the error also matches [ErrIndeterminate]. The manager then cleans up in the
// background, and anything that remains expires with its TTL.
func (m *Manager) AcquireLock(ctx context.Context, key string, ttl time.Duration) (*Lock, error) {
	return m.Acquire(ctx, key, ttl, nil)
}

// TryLock is like [Manager.AcquireLock], but does not wait. If the key is held or
// has waiters, the error matches [ErrHeld] and wraps a [*LockConflictError]:
//
//	var conflict *dlm.LockConflictError
//	if errors.As(err, &conflict) {
//		log.Printf("held by %s", conflict.Holder)
//	}
func (m *Manager) TryLock(ctx context.Context, key string, ttl time.Duration) (*Lock, error) {
	return m.Acquire(ctx, key, ttl, &AcquireOptions{NoWait: true})
}

// Acquire is like [Manager.AcquireLock], with options such as a shared mode or a
// limit of several holders. A nil opts selects the defaults.
func (m *Manager) Acquire(ctx context.Context, key string, ttl time.Duration, opts *AcquireOptions) (*Lock, error) {
	op := "acquire"
	if opts != nil && opts.NoWait {
		op = "try"
	}
	l, err := m.acquire(ctx, key, ttl, opts)
	return l, m.wrap(op, key, err)
}

// ReleaseLock calls [Lock.Release]. If the lock belongs to another manager, the
// error matches [ErrInvalid].
func (m *Manager) ReleaseLock(ctx context.Context, lock *Lock) error {
	if err := m.checkOwn(lock); err != nil {
		return m.wrap("release", keyOf(lock), err)
	}
	return lock.Release(ctx)
}

// ExtendLock calls [Lock.Extend]. If the lock belongs to another manager, the
// error matches [ErrInvalid].
func (m *Manager) ExtendLock(ctx context.Context, lock *Lock, ttl time.Duration) error {
	if err := m.checkOwn(lock); err != nil {
		return m.wrap("extend", keyOf(lock), err)
	}
	return lock.Extend(ctx, ttl)
}

func (m *Manager) checkOwn(l *Lock) error {
	switch {
	case l == nil:
		return invalidf("lock is nil")
	case l.g == nil:
		return invalidf("lock was not acquired")
	case l.g.m != m:
		return invalidf("lock belongs to another manager")
	}
	return nil
}

func keyOf(l *Lock) string {
	if l == nil {
		return ""
	}
	return l.Key
}

// The results of [Manager.Check].
type (
	// Finding is the result of one check.
	Finding = driver.Finding
	// Severity says how serious a Finding is.
	Severity = driver.Severity
)

// The severities of a [Finding].
const (
	SeverityOK       = driver.SeverityOK
	SeverityUnknown  = driver.SeverityUnknown
	SeverityWarning  = driver.SeverityWarning
	SeverityCritical = driver.SeverityCritical
)

// Check reports whether the store's configuration is safe for locks. It makes no
// lasting change. An unreachable store is a finding, not an error. If the backend
// has no checks, the error matches [errors.ErrUnsupported].
func (m *Manager) Check(ctx context.Context) ([]Finding, error) {
	var findings []Finding
	err := m.enter(ctx)
	if err == nil {
		defer m.calls.Done()
		if m.checker == nil {
			err = unsupported("%s has nothing to check", m.props.Name)
		} else {
			err = guard(ctx, m.props.Name, func(ctx context.Context) (err error) {
				findings, err = m.checker.Check(ctx)
				return err
			})
		}
	}
	return findings, m.wrap("check", "", err)
}

// ForceRelease removes the key's lock with this token, whoever holds it. A token
// of 0 removes all the key's locks. It returns the holders that it removed, even
// with an error, and reports each to the observer. Removing none is not an error.
//
// ForceRelease breaks mutual exclusion: a live holder can keep working until its
// next renewal. Use it only when the holder is known to be gone.
func (m *Manager) ForceRelease(ctx context.Context, key string, token int64) ([]HolderInfo, error) {
	removed, err := m.forceRelease(ctx, key, token)
	return removed, m.wrap("force", key, err)
}

func (m *Manager) forceRelease(ctx context.Context, key string, token int64) ([]HolderInfo, error) {
	if err := m.enter(ctx); err != nil {
		return nil, err
	}
	defer m.calls.Done()
	if err := checkKey(key); err != nil {
		return nil, err
	}
	if token < 0 {
		return nil, invalidf("token is %d, must not be negative", token)
	}
	if m.forcer == nil {
		return nil, unsupported("%s does not support forced release", m.props.Name)
	}
	var removed []HolderInfo
	err := m.callStore(ctx, "force", key, func(ctx context.Context) (err error) {
		removed, err = m.forcer.ForceRelease(ctx, key, token)
		return err
	})
	for _, h := range removed {
		m.observe(Event{Kind: EventForced, Key: key, Value: h.Owner, Token: h.Token, Mode: h.Mode, Time: time.Now()})
	}
	return removed, err
}

// enter registers a running method, so that Close waits for it. Unless it fails,
// calls.Done must follow.
func (m *Manager) enter(ctx context.Context) error {
	if ctx == nil {
		return invalidf("context is nil")
	}
	// Before locking, because Err of a lock's context takes the mutex.
	ended := ctxErr(ctx)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		return ErrClosed
	}
	if ended != nil {
		return ended
	}
	m.calls.Add(1)
	return nil
}

// callStore makes one call to the store and reports a failure to the observer. The
// call is canceled after its timeout, or when the manager closes.
func (m *Manager) callStore(ctx context.Context, op, key string, call func(context.Context) error) error {
	calls, sent := m.timeouts.current(), m.clock.now()
	callCtx := calls.begin(ctx)
	defer calls.finish(callCtx)
	err := guard(callCtx, m.props.Name, call)
	m.timeouts.record(sent, m.clock.now(), err)
	if err == nil || errors.Is(err, ErrHeld) || errors.Is(err, ErrLost) || storeerr.Rejected(err) && !passingRefusal(err) {
		return err
	}
	if m.ctx.Err() != nil {
		err = fmt.Errorf("%w: %w", ErrClosed, err)
	}
	if ctx.Err() == nil {
		m.observe(Event{Kind: EventStoreError, Op: op, Key: key, Err: err})
	}
	return err
}

// guard turns a panic of the backend into an error.
func guard(ctx context.Context, backend string, call func(context.Context) error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("dlm: backend %s panicked: %v", backend, p)
		}
	}()
	return call(ctx)
}

// wrap adds the operation, key and backend to an error. Only exported methods call it.
func (m *Manager) wrap(op, key string, err error) error {
	if err == nil {
		return nil
	}
	return &Error{Op: op, Key: key, Backend: m.props.Name, Err: err}
}

// releaseOnce sends one release request, even if the manager is closed.
func (m *Manager) releaseOnce(ctx context.Context, lease driver.Lease) error {
	sent := m.clock.now()
	ctx, cancel := context.WithTimeout(ctx, m.timeouts.current().timeout)
	defer cancel()
	err := guard(ctx, m.props.Name, func(ctx context.Context) error { return m.backend.Release(ctx, lease) })
	m.timeouts.record(sent, m.clock.now(), err)
	return err
}
