package serverclock

import (
	"slices"
	"strconv"
	"strings"
	"time"
)

// Bound is what a [Clock] knew when a request was sent. A lease has ended if its expiry has
// passed on the server's clock, and at each level whose age is less than the lease's TTL.
// This also spares a lease that expires while the request is on its way.
type Bound struct {
	sent  time.Duration // local time
	known bool          // the other fields are valid

	// latest is the most that the server's clock showed at that time, unless it had gained
	// since the last response. spread is by how much it may have shown less.
	latest, spread time.Duration

	current level   // its age is 0
	earlier []level // by rising age and falling time
}

// level is the Unix time that the server's clock would show at an offset which it may still
// have had age ago.
type level struct{ age, shown time.Duration }

// addLevels turns a history into few levels, because each request carries them. It leaves
// out ordinary drift, and lowers a level by up to the resolution instead of adding another.
func (b *Bound) addLevels(past history) {
	last := &b.current
	unlowered := last.shown
	for _, p := range slices.Backward(past) {
		next := level{age: b.sent - p.end, shown: b.sent + p.low}
		if last.shown-next.shown <= next.age/driftDivisor {
			continue
		}
		if unlowered-next.shown <= resolution {
			last.shown = next.shown
			continue
		}
		b.earlier = append(b.earlier, next)
		last = &b.earlier[len(b.earlier)-1]
		unlowered = next.shown
	}
}

// String encodes the bound for a script, as microseconds with commas between them. It is empty
// before the first response. With n earlier levels there are 2n+1 values:
//
//	current time, time n, age 1 ... age n, time 1 ... time n-1
//
// PostgreSQL functions of revision 3 read only the first three. In this order they apply the
// lowest time from the lowest age on, which is safe.
func (b Bound) String() string {
	if !b.known {
		return ""
	}
	if len(b.earlier) == 0 {
		return micros(b.current.shown)
	}
	oldest := len(b.earlier) - 1
	values := []string{micros(b.current.shown), micros(b.earlier[oldest].shown)}
	for _, l := range b.earlier {
		values = append(values, micros(l.age))
	}
	for _, l := range b.earlier[:oldest] {
		values = append(values, micros(l.shown))
	}
	return strings.Join(values, ",")
}

func micros(d time.Duration) string { return strconv.FormatInt(max(d.Microseconds(), 0), 10) }

// Latest estimates the server's time when the request was sent. The clock must have had a response.
func (b Bound) Latest() time.Time { return time.Unix(0, int64(b.latest)) }

// Spread returns by how much [Bound.Latest] may be too late. Slow responses make it larger.
func (b Bound) Spread() time.Duration { return b.spread }

// Remaining returns how much longer a lease may last, or 0 if the clock has had no response.
// It is for a client that judges expiry itself, after [Clock.Observe].
func (b Bound) Remaining(expiry time.Time, ttl time.Duration) time.Duration {
	if !b.known {
		return 0
	}
	end := time.Duration(expiry.UnixNano())
	left := min(end-b.current.shown, ttl)
	for _, l := range b.earlier {
		left = max(left, min(end-l.shown, ttl-l.age))
	}
	return max(left, 0)
}
