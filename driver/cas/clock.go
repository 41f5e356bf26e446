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

// spared returns how long a grant may still last if the store's clock has gained time since
// its timer started. written is the store's time of the record's last write.
func (b *Backend) spared(e entry, written time.Time) time.Duration {
	if e.Due == 0 {
		return 0
	}
	// The timer's length is known if the last write started it. Otherwise it may be as long as
	// the whole hold. The TTL is no limit, because a shorter renewal does not cut a timer.
	length := e.Span
	if e.Due == b.due(written, e.Left) {
		length = e.Left
	}
	expiry := time.Unix(0, e.Due).Add(b.opts.ClockSkew)
	return min(b.clock.Bound().Remaining(expiry, length), e.Left)
}

// due returns [timer.Due] for a timer that had this much left at a write.
func (b *Backend) due(written time.Time, left time.Duration) int64 {
	return written.Add(b.opts.ClockResolution + left).UnixNano()
}
