package redislock

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// clockReading is by how much the clock of a server is ahead of this machine's.
type clockReading struct {
	server         string
	offset, within time.Duration
}

// readClock asks for the time until an answer is quick.
func readClock(ctx context.Context, c *check) (clockReading, error) {
	best := clockReading{server: c.server, within: math.MaxInt64}
	for range 3 {
		began := time.Now()
		reply, err := c.ask(ctx, "time")
		took := time.Since(began)
		if err != nil {
			return best, err
		}
		f := fields{list: asList(reply)}
		if seconds, micros := f.int(), f.int(); f.err != nil {
			return best, f.err
		} else if took/2 < best.within {
			best.offset = time.Unix(seconds, micros*1000).Sub(began.Add(took / 2).Round(0))
			best.within = took / 2
		}
	}
	return best, nil
}

// compareClocks says how far the clocks of servers are apart. Each lock ends by
// the clock of the server that has it; after a failover that is another one.
func compareClocks(server string, clocks []clockReading) []driver.Finding {
	if len(clocks) < 2 {
		return nil
	}
	compare := func(a, b clockReading) int { return int(a.offset - b.offset) }
	last, first := slices.MinFunc(clocks, compare), slices.MaxFunc(clocks, compare)
	apart, within := first.offset-last.offset, first.within+last.within
	f := driver.Finding{
		Check: checkClock, Server: server,
		Detail: fmt.Sprintf("the clocks of the %d servers are at most %v apart (±%v)", len(clocks), short(apart), short(within)),
	}
	if apart-within > clockTolerance {
		f.Severity = driver.SeverityWarning
		f.Detail = fmt.Sprintf("the clock of %s is %v ahead of that of %s (±%v): "+
			"after a failover or a move between them locks end that much too early or too late",
			first.server, short(apart), last.server, short(within))
		f.Fix = "run chrony or another NTP service on both, and check that it is synchronized (chronyc tracking)"
	}
	return []driver.Finding{f}
}

func ahead(d time.Duration) string {
	if d < 0 {
		return short(-d).String() + " behind"
	}
	return short(d).String() + " ahead of"
}

// short rounds to three digits or so.
func short(d time.Duration) time.Duration {
	for unit := time.Duration(1); unit < time.Minute; unit *= 10 {
		if d.Abs() < 1000*unit {
			return d.Round(unit)
		}
	}
	return d.Round(time.Second)
}
