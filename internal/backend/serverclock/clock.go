// Package serverclock keeps a forward step of a server's wall clock from ending leases early.
//
// A [Clock] compares the time in each response with the local monotonic clock. Each request
// carries a [Bound]: the time that the server's clock would show if it had not been stepped.
// A lease has ended only if its expiry has passed both on the server's clock and on the bound.
// See docs/adr/0025-clock-steps.md.
package serverclock

import (
	"log/slog"
	"sync"
	"time"
)

const (
	// minStep is the smallest jump that counts as a step. NTP daemons correct less than this
	// by changing the clock's rate.
	minStep = 100 * time.Millisecond
	// driftDivisor gives the difference in rate that NTP can cause: 1 part in 2,000.
	driftDivisor = 2000
	// warningInterval limits the log if one address leads to servers whose clocks disagree.
	warningInterval = time.Hour
)

// Clock tracks the wall clock of one server. It is safe for concurrent use.
type Clock struct {
	// Backend is the name of the package that reports a step in the log.
	Backend string
	// Slack is how far the time in a response can lag behind the server's clock, because
	// it is rounded down or comes from one of several servers.
	Slack time.Duration

	mu sync.Mutex
	// An offset is the server's Unix time minus the local time. The current one lies between
	// low and high, as of the response that arrived at the local time sampled.
	low, high, sampled time.Duration
	known              bool
	// replaced is when a response last contradicted that range.
	replaced time.Duration
	// stepped is when the latest forward step was noticed. The step itself is no later.
	// before is the lowest offset that preceded any step.
	stepped, before time.Duration
	hasStepped      bool
	// warned is when a step was last reported.
	warned    time.Duration
	hasWarned bool
}

// Bound returns the bound for a request that is about to be sent.
func (c *Clock) Bound() Bound {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := localTime()
	return Bound{
		sent:    now,
		known:   c.known,
		latest:  now + c.high,
		spread:  c.high - c.low,
		stepped: c.hasStepped,
		before:  now + c.before,
		steady:  now - c.stepped,
	}
}

// Observe records the server's time in the response to a request that had this bound.
func (c *Clock) Observe(request Bound, server time.Time) {
	step, report := c.observe(request.sent, time.Duration(server.UnixNano()))
	if report {
		slog.Warn(c.Backend+": the server's clock has jumped forward; a process that starts now can find locks expired that are still held",
			"by", step.Round(time.Millisecond), "fix", "let NTP slew the server's clock instead of stepping it")
	}
}

// observe returns the least size of a forward step, and whether to report it.
func (c *Clock) observe(sent, server time.Duration) (step time.Duration, report bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := localTime()
	// The server read its clock at some time between the request and the response.
	low := server - now
	high := server - sent + c.Slack
	switch {
	case c.known && low <= c.high && high >= c.low:
		c.low = max(c.low, low)
		c.high = min(c.high, high)
		c.sampled = now
		return 0, false
	case c.known && sent < c.replaced && high < c.low:
		return 0, false // the server may have responded before the step that is already known
	case c.known && low-c.high > minStep:
		step = low - c.high
		c.noteStep(now)
		// After a long time without requests, drift looks like a step. Leases are spared either way.
		report = step > minStep+(now-c.sampled)/driftDivisor && c.mayWarn(now)
	}
	c.known = true
	c.low, c.high = low, high
	c.sampled, c.replaced = now, now
	return step, report
}

func (c *Clock) noteStep(now time.Duration) {
	if !c.hasStepped || c.low < c.before {
		c.before = c.low
	}
	c.stepped, c.hasStepped = now, true
}

// mayWarn reports whether a warning is due, and notes it.
func (c *Clock) mayWarn(now time.Duration) bool {
	if c.hasWarned && now-c.warned < warningInterval {
		return false
	}
	c.warned, c.hasWarned = now, true
	return true
}
