package cas

import (
	"time"

	"github.com/go-dlm/dlm/internal/backend/serverclock"
)

// observeClock notes the store's time in the response to a request that had this bound.
func (b *Backend) observeClock(bound serverclock.Bound, rec Record) {
	if !rec.Now.IsZero() && !b.opts.IgnoreStoreClock {
		b.clock.Observe(bound, rec.Now)
	}
}

// spared returns how long a grant may still last if the store's clock has gained time. Its timer
// may be as long as the whole hold. The TTL is no limit, because a shorter renewal does not cut a timer.
func (b *Backend) spared(e entry) time.Duration { return b.remaining(e.timer, e.Span) }

// sparedAsOf is spared for a record whose last write was at this time. If that write started
// the timer, its length is known, and earlier gains do not count.
func (b *Backend) sparedAsOf(e entry, written time.Time) time.Duration {
	if e.Due == b.due(written, e.Left) {
		return b.remaining(e.timer, e.Left)
	}
	return b.spared(e)
}

// remaining applies the bound on the store's clock to a timer of at most this length.
func (b *Backend) remaining(t timer, length time.Duration) time.Duration {
	if t.Due == 0 {
		return 0
	}
	expiry := time.Unix(0, t.Due).Add(b.opts.ClockSkew)
	return min(b.clock.Bound().Remaining(expiry, length), t.Left)
}

// due returns [timer.Due] for a timer that had this much left at a write.
func (b *Backend) due(written time.Time, left time.Duration) int64 {
	return written.Add(b.opts.ClockResolution + left).UnixNano()
}
