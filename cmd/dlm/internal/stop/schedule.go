package stop

import (
	"math"
	"time"
)

// Instant is a time in nanoseconds on a clock that all processes of a machine share.
type Instant int64

// Never is later than every other instant.
const Never Instant = math.MaxInt64

// Add returns i+d.
func (i Instant) Add(d time.Duration) Instant { return i + Instant(d) }

// Sub returns i-j.
func (i Instant) Sub(j Instant) time.Duration { return time.Duration(i - j) }

// Schedule lists when a command is stopped unless a new schedule replaces it.
type Schedule struct {
	// Term is when the supervisor sends SIGTERM.
	Term Instant
	// Kill is when the supervisor sends SIGKILL.
	Kill Instant
	// Fallback is when dlm kills the supervisor and the command.
	Fallback Instant
}

// unlimited never stops the command.
var unlimited = Schedule{Term: Never, Kill: Never, Fallback: Never}

// AllowsStart reports whether no signal is due at now.
func (s Schedule) AllowsStart(now Instant) bool { return now < min(s.Term, s.Kill) }

// earliest returns the earlier time of each step.
func earliest(a, b Schedule) Schedule {
	return Schedule{Term: min(a.Term, b.Term), Kill: min(a.Kill, b.Kill), Fallback: min(a.Fallback, b.Fallback)}
}
