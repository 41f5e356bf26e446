package suspend

import (
	"sync"
	"time"
)

// shortestSuspend is the least suspend time that a Clock notices. Shorter ones add up.
const shortestSuspend = 5 * time.Millisecond

// Clock is a monotonic clock that counts suspends. It is safe for concurrent use.
type Clock struct {
	base  time.Time
	total func() time.Duration // nil if the system does not report it
	first time.Duration        // total at base

	mu sync.Mutex
	// slept is the suspend time since base. Reading it costs system calls, so it is read only
	// when the wall clock has moved against the monotonic clock, as it does in a suspend.
	slept time.Duration
	// lead is the wall time minus the monotonic time since base, when slept was read.
	lead time.Duration
}

// NewClock returns a clock that starts at zero.
func NewClock() *Clock {
	c := &Clock{base: time.Now(), total: Total}
	if c.total != nil {
		c.first = c.total()
	}
	return c
}

// Now returns the time since the clock was created.
func (c *Clock) Now() time.Duration {
	now := time.Now()
	awake := now.Sub(c.base)
	if c.total == nil {
		return awake
	}
	lead := now.Round(0).Sub(c.base) - awake
	c.mu.Lock()
	defer c.mu.Unlock()
	if (lead - c.lead).Abs() > shortestSuspend {
		// A reading can be slightly too low, and the clock must not go back.
		c.slept = max(c.slept, c.total()-c.first)
		c.lead = lead
	}
	return awake + c.slept
}
