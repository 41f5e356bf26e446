package serverclock

import (
	"log/slog"
	"time"

	"github.com/go-dlm/dlm/internal/backend/doctor"
)

// warningInterval limits the log while a clock runs fast, or if one address leads to servers
// whose clocks disagree.
const warningInterval = time.Hour

// alarm decides when to report that a clock has gained time. No lease depends on it.
type alarm struct {
	// ceiling is the highest offset that ordinary drift explains, as of the local time updated.
	ceiling, updated time.Duration
	quietUntil       time.Duration
	started          bool
}

// observe returns a gain that is to be reported, or 0.
func (a *alarm) observe(r reading) time.Duration {
	if !a.started {
		*a = alarm{ceiling: r.high, updated: r.arrived, quietUntil: r.arrived, started: true}
	}
	drift := (r.arrived - a.updated) / driftDivisor
	a.ceiling = min(a.ceiling+drift, r.high)
	a.updated = r.arrived
	gain := r.low - a.ceiling
	if gain <= resolution {
		return 0
	}
	a.ceiling = r.high
	if r.arrived < a.quietUntil {
		return 0
	}
	a.quietUntil = r.arrived + warningInterval
	return gain
}

func warn(backend string, gain time.Duration) {
	slog.Warn(backend+": the server's clock has jumped forward or runs fast; a process that starts now can find locks expired that are still held",
		"by", gain.Round(time.Millisecond), "fix", doctor.ClockFix)
}
