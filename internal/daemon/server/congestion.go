package server

import (
	"sync"
	"time"
)

// congestionMemory is how long a delay counts if no other call follows it.
const congestionMemory = 2 * time.Second

// congestion measures how long renewals and releases wait at the store, or for the CPU on
// their way there. It times one call at a time. The zero value has seen no delay.
type congestion struct {
	mu      sync.Mutex
	started time.Time     // of the call that is being timed; zero if there is none
	last    time.Duration // of the latest timed call
	ended   time.Time     // when that call returned
	fastest time.Duration // of a successful call: what the store needs without a queue
}

// begin reports whether a call that starts now is timed. If so, end must follow.
func (c *congestion) begin() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.started.IsZero() {
		return false
	}
	c.started = time.Now()
	return true
}

func (c *congestion) end(succeeded bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = time.Now()
	c.last = c.ended.Sub(c.started)
	c.started = time.Time{}
	if succeeded && (c.fastest == 0 || c.last < c.fastest) {
		c.fastest = max(c.last, 1)
	}
}

// delay returns how much longer than necessary these calls take now. A store that is far
// away is slow without being overloaded.
func (c *congestion) delay() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	var took time.Duration
	if time.Since(c.ended) < congestionMemory {
		took = c.last
	}
	if !c.started.IsZero() {
		took = max(took, time.Since(c.started))
	}
	return max(took-c.fastest, 0)
}
