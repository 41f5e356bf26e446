package check

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
)

// clockTolerance is how much the servers' clocks may differ.
const clockTolerance = 500 * time.Millisecond

// clockReading is how far a server's clock is ahead of this machine's.
type clockReading struct {
	server         string
	offset, margin time.Duration
}

func (c *Checker) readTime(ctx context.Context) (time.Time, error) {
	value, err := c.Command(ctx, "time")
	reply := server.NewReply(value)
	now := time.Unix(reply.Int(), reply.Int()*1000)
	return now, cmp.Or(err, reply.Err())
}

// readClock returns the quickest of three readings. The margin is also set on failure.
func (c *Checker) readClock(ctx context.Context) (clockReading, error) {
	best := clockReading{server: c.Server, margin: math.MaxInt64}
	for range 3 {
		start := time.Now()
		now, err := c.readTime(ctx)
		margin := time.Since(start) / 2
		if margin < best.margin {
			best.offset, best.margin = now.Sub(start.Add(margin)), margin
		}
		if err != nil {
			return best, err
		}
	}
	return best, nil
}

// ServerTime estimates the server's clock after Run.
func (c *Checker) ServerTime() time.Time {
	if len(c.clocks) == 0 {
		return time.Now()
	}
	return time.Now().Add(c.clocks[0].offset)
}

// compareClocks matters because a failover moves a lock's expiry to another clock.
func (c *Checker) compareClocks() {
	if len(c.clocks) < 2 {
		return
	}
	byOffset := func(a, b clockReading) int { return cmp.Compare(a.offset, b.offset) }
	slow, fast := slices.MinFunc(c.clocks, byOffset), slices.MaxFunc(c.clocks, byOffset)
	skew, margin := fast.offset-slow.offset, fast.margin+slow.margin
	if skew-margin <= clockTolerance {
		c.ok(checkClock, "the clocks of the %d servers are at most %v apart (±%v)", len(c.clocks), rounded(skew), rounded(margin))
		return
	}
	c.Addf(checkClock, driver.SeverityWarning,
		"run chrony or another NTP service on both, and check that it is synchronized (chronyc tracking)",
		"the clock of %s is %v ahead of that of %s (±%v): after a failover or a move between them locks end that much too early or too late",
		fast.server, rounded(skew), slow.server, rounded(margin))
}

// rounded keeps about three digits.
func rounded(d time.Duration) time.Duration {
	for unit := time.Duration(1); unit < time.Minute; unit *= 10 {
		if d.Abs() < 1000*unit {
			return d.Round(unit)
		}
	}
	return d.Round(time.Second)
}
