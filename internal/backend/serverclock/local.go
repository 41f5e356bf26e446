package serverclock

import (
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/suspend"
)

// localTime returns the time on this process's monotonic clock.
var localTime = (&localClock{base: time.Now(), suspended: suspend.Total}).now

// localClock is a monotonic clock that counts suspends, which would otherwise look like
// steps of every server's clock.
type localClock struct {
	base      time.Time
	suspended func() time.Duration // nil if the system does not report it

	mu sync.Mutex
	// slept is the result of suspended. Calling that costs system calls, so it is called only
	// when the wall clock has moved against the monotonic clock, as it does in a suspend.
	slept time.Duration
	// lead is the wall time minus the monotonic time since base, when slept was read.
	lead time.Duration
	read bool
}

func (c *localClock) now() time.Duration {
	now := time.Now()
	awake := now.Sub(c.base)
	if c.suspended == nil {
		return awake
	}
	lead := now.Round(0).Sub(c.base) - awake
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.read || (lead-c.lead).Abs() > resolution/2 {
		c.slept, c.lead, c.read = c.suspended(), lead, true
	}
	return awake + c.slept
}
