package dlm

import (
	"fmt"
	"time"
	"unsafe"

	"github.com/go-dlm/dlm/internal/lease"
)

// SetSuspended replaces the source of the time that the machine was suspended.
func SetSuspended(m *Manager, suspended func() time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.clock.suspended = suspended
	m.clock.asleep = 0
}

// SetWallClock sets the wall clock forward by d, or back, as far as a manager can see: it
// changes what it took the wall clock to show at its beginning, and leaves the
// monotonic clock.
func SetWallClock(m *Manager, d time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	// With a monotonic reading, the seconds begin at bit 30, see package time.
	wall := (*uint64)(unsafe.Pointer(&m.clock.base))
	before := m.clock.base.Round(0)
	*wall -= uint64(int64(d/time.Second)) << 30
	if got := before.Sub(m.clock.base.Round(0)); got != d {
		panic(fmt.Sprintf("the wall clock was set by %v, not %v", got, d))
	}
}

// NoJitter removes the random part from a manager's renewal, retry and poll delays, which
// makes each as long as it can be. Call it before the manager is used.
func NoJitter(m *Manager) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.policy.Haste = 0
	m.policy.Rand = func(time.Duration) time.Duration { return 0 }
}

// DriftMargin is the margin of a TTL's deadline.
var DriftMargin = lease.DriftMargin

// Idle says whether a manager keeps nothing: no lock, no waiter, no re-entry,
// nothing to clean.
func Idle(m *Manager) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.cleaner.mu.Lock()
	defer m.cleaner.mu.Unlock()
	if r := &m.renewer; r.healthy.inFlight+r.retrying.inFlight+r.isolated.inFlight+len(r.overdue) != 0 {
		return false
	}
	return len(m.grants) == 0 && len(m.waiters) == 0 && len(m.pollers) == 0 && len(m.owned) == 0 && len(m.keeper.timers) == 0 &&
		len(m.cleaner.queue) == 0
}

// StaleTimers returns the keys of the grants whose timers are not set to their next events.
func StaleTimers(m *Manager) (keys []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, g := range m.keeper.timers {
		if g.timer.due != g.nextEvent() {
			keys = append(keys, g.key)
		}
	}
	return keys
}

// Finalize stops a lock's renewal, as Once does after its function has returned.
func Finalize(l *Lock) { l.finalize(time.Time{}) }
