package serverclock

import (
	"strconv"
	"time"
)

// Bound is what a [Clock] knew when a request was sent. A lease with an expiry and a TTL has
// ended if all of these hold:
//
//   - The expiry has passed on the server's clock.
//   - The expiry is no later than latest. This covers a step that has not been noticed yet.
//   - The expiry is no later than before, or the TTL is no longer than steady. This covers a
//     lease that was written before a known step. One TTL after the step, none is left.
//
// The second rule also spares a lease that expires while the request is on its way.
type Bound struct {
	sent time.Duration // local time

	// latest is the most that the server's clock showed at that time, unless it had jumped
	// since the last response. It is a Unix time, and is valid if known is set.
	latest time.Duration
	known  bool
	// spread is by how much the server's clock may have been behind latest.
	spread time.Duration

	// before is the least that the clock would show without its known steps, and steady is
	// the time since the last of them. They are valid if stepped is set.
	before, steady time.Duration
	stepped        bool
}

// String encodes the bound for a script: latest, before and steady in microseconds, with commas
// between them. Values that are not valid are left out.
func (b Bound) String() string {
	if !b.known {
		return ""
	}
	// Rounding up keeps latest from lagging behind a clock that has not jumped.
	latest := micros(b.latest + time.Microsecond - 1)
	if !b.stepped {
		return latest
	}
	return latest + "," + micros(b.before) + "," + micros(b.steady)
}

func micros(d time.Duration) string { return strconv.FormatInt(max(d.Microseconds(), 0), 10) }

// Latest estimates the server's time when the request was sent. The clock must have had a response.
func (b Bound) Latest() time.Time { return time.Unix(0, int64(b.latest)) }

// Spread returns by how much [Bound.Latest] may be too late. Slow responses make it larger.
func (b Bound) Spread() time.Duration { return b.spread }

// Spared returns how much longer a lease lasts, at least, because it may have been written
// before a known step. It is for a client that judges expiry itself, after [Clock.Observe].
func (b Bound) Spared(expiry time.Time, ttl time.Duration) time.Duration {
	if !b.stepped {
		return 0
	}
	return max(min(time.Duration(expiry.UnixNano())-b.before, ttl-b.steady), 0)
}
