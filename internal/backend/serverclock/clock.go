// Package serverclock keeps a server's wall clock from ending leases early when it gains time,
// whether by a step or by running fast.
//
// The offset of that clock is its time minus the time on the local monotonic clock. A lease
// that is still valid was written within the last TTL, at one of the offsets of that period.
// So there is one rule: a lease has ended only if it has expired at the lowest offset of the
// last TTL. A [Clock] learns the offsets from responses, and each request carries a [Bound].
//
// The rule assumes that the clock was never further behind than the responses have shown.
// See docs/adr/0025-clock-steps.md.
package serverclock

import (
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/suspend"
)

// localTime reads this process's clock. It counts suspends, which would otherwise look like
// steps of every server's clock.
var localTime = suspend.NewClock().Now

const (
	// resolution is the smallest gain that is reported, or sent separately in a [Bound].
	resolution = 100 * time.Millisecond
	// A gain of up to 1 part in driftDivisor is ordinary drift. It uses a fifth of the
	// holder's drift margin, and needs no other allowance.
	driftDivisor = 500
)

// Clock tracks the wall clock of one server. It is safe for concurrent use.
type Clock struct {
	// Backend is the name of the package that reports a gain in the log.
	Backend string
	// Slack is how far the time in a response can lag behind the server's clock, because
	// it is rounded down or comes from one of several servers.
	Slack time.Duration

	mu sync.Mutex
	// The offset lies between low and high, as of the response that arrived at the local
	// time sampled. All three are valid if known is set.
	low, high, sampled time.Duration
	known              bool
	past               history
	alarm              alarm
}

// reading is the range of offsets that one response allows, with the local times of its request.
type reading struct {
	sent, arrived time.Duration
	low, high     time.Duration
}

// newReading allows for the server to read its clock at any time between sent and arrived.
func newReading(sent, arrived time.Duration, server time.Time) reading {
	unix := time.Duration(server.UnixNano())
	return reading{sent: sent, arrived: arrived, low: unix - arrived, high: unix - sent}
}

// Bound returns the bound for a request that is about to be sent.
func (c *Clock) Bound() Bound {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.bound(localTime())
}

func (c *Clock) bound(now time.Duration) Bound {
	b := Bound{
		sent:    now,
		known:   c.known,
		latest:  now + c.high,
		spread:  c.high - c.low,
		current: level{shown: now + c.low},
	}
	b.addLevels(c.past)
	return b
}

// Observe records the server's time in the response to a request that had this bound.
func (c *Clock) Observe(request Bound, server time.Time) {
	c.mu.Lock()
	gain := c.observe(newReading(request.sent, localTime(), server))
	c.mu.Unlock()
	if gain > 0 {
		warn(c.Backend, gain)
	}
}

// observe returns a gain that is to be reported, or 0.
func (c *Clock) observe(r reading) time.Duration {
	r.high += c.Slack
	switch {
	case !c.known || r.high < c.low:
		c.past.dropFrom(r.low)
		c.low, c.high = r.low, r.high
	case r.sent < c.sampled:
		// The server may have responded before the last reading, and its clock may have
		// fallen behind in between. Only a lower offset is safe to accept out of order.
		return 0
	case r.low > c.high:
		c.high = r.high
	default:
		c.high = min(c.high, r.high)
	}
	if r.low > c.low {
		c.past.add(c.low, r.arrived)
		c.low = r.low
	}
	c.sampled, c.known = r.arrived, true
	return c.alarm.observe(r)
}
