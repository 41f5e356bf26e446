package server

import (
	"sync"
	"time"
)

// congestionMemory is how long a delay counts if no other call follows it.
const congestionMemory = 2 * time.Second

// congestion measures how long renewals and releases wait at the store, or for the CPU on
// their way there. The zero value has seen no delay.
//
// Only the latest call to return counts, and those that began after it. One key that hangs
// therefore does not make a node look overloaded.
type congestion struct {
	mu      sync.Mutex
	started time.Time     // of the first call since the latest return; zero if there is none
	last    time.Duration // of the latest call to return
	ended   time.Time     // when it returned
	fastest time.Duration // of a successful call: what the store needs without a queue
}

// begin notes a call that starts now, and returns the argument for end.
func (c *congestion) begin() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	if c.started.IsZero() {
		c.started = now
	}
	return now
}

func (c *congestion) end(began time.Time, succeeded bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = time.Now()
	c.last = c.ended.Sub(began)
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
