package dlm

import (
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/internal/lease"
	"github.com/go-dlm/dlm/internal/suspend"
)

// instant is a time on a manager's clock: the monotonic time since the manager was
// created, plus the time that the machine has been suspended since then.
type instant = lease.Instant

// clock is a manager's clock. A step of the wall clock does not move it.
type clock struct {
	base time.Time
	// suspended returns how long the machine has been suspended since it booted. It is
	// nil on systems that do not report that.
	suspended func() time.Duration
	asleep    time.Duration // suspended() at base

	// Calling suspended takes a mutex, and at times system calls. These cache the last
	// result of slept, and its time as time.Since(base).
	lastSlept, lastRead *atomic.Int64
}

// staleness is how long now uses the cached suspend time.
const staleness = time.Millisecond

func newClock() clock {
	c := clock{base: time.Now(), suspended: suspend.Total, lastSlept: new(atomic.Int64), lastRead: new(atomic.Int64)}
	if c.suspended != nil {
		c.asleep = c.suspended()
	}
	return c
}

// now returns the current time. It can miss a suspend that ended within the last
// millisecond.
func (c *clock) now() instant {
	awake := time.Since(c.base)
	if awake-time.Duration(c.lastRead.Load()) < staleness {
		return awake + time.Duration(c.lastSlept.Load())
	}
	return c.exactly()
}

// exactly returns the current time, including any suspend.
func (c *clock) exactly() instant {
	awake := time.Since(c.base)
	slept := c.slept()
	c.lastSlept.Store(int64(slept))
	c.lastRead.Store(int64(awake))
	return awake + slept
}

// slept returns how long the machine has been suspended since base. It ignores a
// duration within the measurement error.
func (c *clock) slept() time.Duration {
	if c.suspended == nil {
		return 0
	}
	if d := c.suspended() - c.asleep; d > 2*time.Millisecond {
		return d
	}
	return 0
}

// time converts an instant to local time, assuming no further suspend.
func (c *clock) time(i instant) time.Time {
	c.exactly()
	return c.base.Add(i - time.Duration(c.lastSlept.Load()))
}
