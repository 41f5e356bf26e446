// Package locktest provides a lock manager for testing how an application
// handles lost locks, a slow store and unknown outcomes.
//
// The manager is a real [dlm.Manager] on an in-memory store, so queues, tokens,
// renewal and the patterns behave as in production. It works inside a
// [testing/synctest] bubble, where delays and TTLs take no real time.
//
// [New] returns one manager. To test several processes that contend for a lock,
// create their managers on one [Store].
package locktest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/memlock"
)

// Op is a set of store operations. Combine the constants with |.
type Op uint8

// The operations that a fault can affect. Listing and inspecting locks always
// work, and a waiter that is already in the queue still receives its lock.
const (
	// Acquire includes permits, read locks, multi-locks and downgrades.
	Acquire Op = 1 << iota
	// Extend includes automatic renewal, so a lasting fault ends in a lost lock.
	Extend
	// Release gives up a held lock.
	Release

	// All is every operation.
	All = Acquire | Extend | Release
)

// ErrNotHeld is returned by [Manager.Lose] for a key that the manager does not hold.
var ErrNotHeld = errors.New("locktest: the key is not held")

// Manager is a [dlm.Manager] with injectable faults. It is safe for concurrent
// use. Pass its Manager field to code that needs a *dlm.Manager.
type Manager struct {
	*dlm.Manager
	backend *backend
	held    heldLocks
}

// Store is an in-memory lock store. Its managers contend like separate
// processes, and each has its own faults. It is safe for concurrent use.
type Store struct{ locks *memlock.Store }

// NewStore returns an empty store.
func NewStore() *Store { return &Store{locks: memlock.NewStore()} }

// New is [NewManager] for a test. The manager is closed when the test ends.
func New(tb testing.TB, cfg *dlm.LockConfig) *Manager {
	tb.Helper()
	return NewStore().New(tb, cfg)
}

// NewManager returns a manager on a new, empty store; see [Store.NewManager].
func NewManager(cfg *dlm.LockConfig) (*Manager, error) { return NewStore().NewManager(cfg) }

// New is [Store.NewManager] for a test. The manager is closed when the test ends.
func (s *Store) New(tb testing.TB, cfg *dlm.LockConfig) *Manager {
	tb.Helper()
	m, err := s.NewManager(cfg)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		m.Heal()
		// The test may have closed the manager to simulate a shutdown.
		if err := m.Close(context.Background()); err != nil && !errors.Is(err, dlm.ErrClosed) {
			tb.Error(err)
		}
	})
	return m
}

// NewManager returns a manager on the store. cfg may be nil. MaxRetries
// defaults to 1, so that a fault reaches the application quickly.
func (s *Store) NewManager(cfg *dlm.LockConfig) (*Manager, error) {
	memory, err := memlock.New(s.locks, nil)
	if err != nil {
		return nil, err
	}
	m := &Manager{backend: newBackend(memory), held: heldLocks{byKey: make(map[string][]*dlm.Lock)}}
	config := *cmp.Or(cfg, &dlm.LockConfig{})
	config.MaxRetries = cmp.Or(config.MaxRetries, 1)
	config.Observer = dlm.Observers(&m.held, config.Observer)
	if m.Manager, err = dlm.NewManager(m.backend, &config); err != nil {
		return nil, err
	}
	return m, nil
}

// Lose ends every lock that this manager holds on key, with an error that matches
// [dlm.ErrLost]. Their Done channels close before the next waiter gets the key,
// and before Lose returns.
func (m *Manager) Lose(key string) error {
	locks := m.held.take(key)
	if len(locks) == 0 {
		return fmt.Errorf("%w: %q", ErrNotHeld, key)
	}
	ctx := context.Background()
	for _, lock := range locks {
		m.backend.revoke(lock.Value)
		_ = lock.Extend(ctx, lock.TTL) // the refused renewal ends the lock
	}
	for _, lock := range locks {
		if _, err := m.backend.ForceRelease(ctx, key, lock.Token); err != nil {
			return err
		}
	}
	return nil
}

// Delay makes requests wait for d before they reach the store. A delay above
// LockConfig.CallTimeout makes them time out.
func (m *Manager) Delay(ops Op, d time.Duration) {
	m.backend.change(ops, func(f *fault) { f.delay = d })
}

// Fail rejects requests before they reach the store. The caller's error matches
// err and [dlm.ErrNotApplied]. A nil err ends the fault.
func (m *Manager) Fail(ops Op, err error) {
	m.backend.change(ops, func(f *fault) { f.err = err })
}

// DropResponses applies requests but loses their responses. The caller's error
// matches [dlm.ErrIndeterminate].
func (m *Manager) DropResponses(ops Op) {
	m.backend.change(ops, func(f *fault) { f.dropResponse = true })
}

// Heal ends all faults. Delayed requests continue at once. Lost locks stay lost.
func (m *Manager) Heal() {
	m.backend.change(All, func(f *fault) { *f = fault{} })
}

// heldLocks is a [dlm.AcquireObserver] that remembers the locks of each key.
type heldLocks struct {
	mu    sync.Mutex
	byKey map[string][]*dlm.Lock
}

func (*heldLocks) Observe(dlm.Event) {}

func (h *heldLocks) ObserveAcquire(_ context.Context, lock *dlm.Lock, _ dlm.Event) {
	if lock == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.byKey[lock.Key] = append(slices.DeleteFunc(h.byKey[lock.Key], ended), lock)
}

func (h *heldLocks) take(key string) []*dlm.Lock {
	h.mu.Lock()
	defer h.mu.Unlock()
	defer delete(h.byKey, key)
	return slices.DeleteFunc(h.byKey[key], ended)
}

func ended(lock *dlm.Lock) bool { return lock.Err() != nil }
