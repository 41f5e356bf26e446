// Package latency tells a slow store from a dead connection.
//
// A backend that takes every slow response for a fault repeats requests and opens
// connections just when the store can least afford it. So it waits for longer while
// responses are slow.
package latency

import (
	"sync/atomic"
	"time"
)

// Estimate follows the response time of a store. The zero value is ready to use, and
// it is safe for concurrent use.
type Estimate struct{ last, previous atomic.Int64 }

// Observe records how long a response took.
func (e *Estimate) Observe(d time.Duration) { e.previous.Store(e.last.Swap(int64(d))) }

// Patience returns how long a request may go without a response before that suggests a
// fault: twice the response time, within the given bounds. One slow response does not raise it.
func (e *Estimate) Patience(least, most time.Duration) time.Duration {
	usual := time.Duration(min(e.last.Load(), e.previous.Load()))
	return max(least, min(2*usual, most))
}
