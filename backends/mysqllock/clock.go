package mysqllock

import (
	"context"
	"strconv"
	"time"

	"github.com/go-dlm/dlm/driver/cas"
)

// Times are read as Unix microseconds, which no time zone or driver setting changes.
const (
	writtenMicros = "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', written)"

	// nowMicros is the server's clock. SET timestamp stops that of a session, for all functions
	// but SYSDATE, which is in local time. Its distance from NOW corrects the time in UTC. A long
	// distance may span a change of daylight saving time, so the local time is converted instead.
	// That alone would be ambiguous for an hour each year.
	nowMicros = "CASE WHEN ABS(" + sessionLag + ") < 600000000" +
		" THEN TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) + " + sessionLag +
		" ELSE FLOOR(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000) END"
	sessionLag = "TIMESTAMPDIFF(MICROSECOND, NOW(6), SYSDATE(6))"

	// nowWritten is nowMicros as a value for the column written.
	nowWritten = "TIMESTAMPADD(MICROSECOND, " + nowMicros + ", TIMESTAMP '1970-01-01 00:00:00')"
)

// parseMicros returns the zero time for NULL.
func parseMicros(text string) time.Time {
	micros, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return time.Time{}
	}
	return time.UnixMicro(micros)
}

// clock adds the finding about the server's clock, unless leases are timed without it.
func (c *check) clock(ctx context.Context) {
	if c.opts.IgnoreServerClock {
		return
	}
	c.Clock(ctx, func(ctx context.Context) (time.Time, error) {
		rec, err := c.Get(ctx, cas.FloorKey)
		return rec.Now, err
	})
}
