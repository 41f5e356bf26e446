package doctor

import (
	"context"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// ClockFix is the advice for a clock that jumps or runs at the wrong rate.
const ClockFix = "let a time service correct clocks slowly, and step them only at boot; for chrony, set maxslewrate 1000"

// MaxRateError is the difference in rate between two clocks that the drift margin covers.
const MaxRateError = 0.01

const (
	checkClock = "clock"
	// maxLag is how far a server's clock may be behind this machine's without a warning.
	maxLag = time.Second
	// rateInterval separates the two readings of a clock. At chrony's fastest default rate, a
	// clock gains 21ms in that time, which shows if a round trip takes less than 9ms.
	rateInterval = 250 * time.Millisecond
)

// clockReading is a server's time, which it read between two local times.
type clockReading struct{ sent, server, arrived time.Time }

// Clock adds a finding about the wall clock by which a server expires leases. It warns of
// the two conditions that a new or idle process cannot allow for: the clock is gaining time,
// or it is behind and will gain time when it is corrected.
func (r *Report) Clock(ctx context.Context, read func(context.Context) (time.Time, error)) {
	first, second, err := readClockTwice(ctx, read)
	if err != nil {
		r.Addf(checkClock, driver.SeverityUnknown, "", "the server's clock could not be read")
		return
	}
	const risk = "a process that is new or has been idle can take a lock that is still held"
	leastRate := second.server.Sub(first.server).Seconds() / second.arrived.Sub(first.sent).Seconds()
	margin := second.arrived.Sub(second.sent) / 2
	lag := second.sent.Add(margin).Sub(second.server)
	switch {
	case leastRate > 1+MaxRateError:
		r.Addf(checkClock, driver.SeverityWarning, ClockFix, "runs at least %.1f%% faster than this machine's clock: %s", (leastRate-1)*100, risk)
	case lag-margin > maxLag:
		r.Addf(checkClock, driver.SeverityWarning, ClockFix,
			"%v behind this machine's clock: if the server catches up quickly, %s", lag.Round(time.Millisecond), risk)
	default:
		direction := "ahead of"
		if lag > 0 {
			direction = "behind"
		}
		r.Addf(checkClock, driver.SeverityOK, "", "%v %s this machine's clock (±%v)",
			lag.Abs().Round(time.Millisecond), direction, margin.Round(100*time.Microsecond))
	}
}

func readClockTwice(ctx context.Context, read func(context.Context) (time.Time, error)) (first, second clockReading, err error) {
	if first, err = readClock(ctx, read); err != nil {
		return first, second, err
	}
	select {
	case <-time.After(rateInterval):
	case <-ctx.Done():
		return first, second, ctx.Err()
	}
	second, err = readClock(ctx, read)
	return first, second, err
}

func readClock(ctx context.Context, read func(context.Context) (time.Time, error)) (clockReading, error) {
	sent := time.Now()
	server, err := read(ctx)
	return clockReading{sent: sent, server: server, arrived: time.Now()}, err
}
