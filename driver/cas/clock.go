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

// spared returns how long a grant may still last because the store's clock has been set
// forward, or 0. Its timer cannot be longer than its span, or than what the record has left.
func (b *Backend) spared(e entry) time.Duration {
	if e.Due == 0 {
		return 0
	}
	due := time.Unix(0, e.Due).Add(b.opts.ClockSkew)
	return min(b.clock.Bound().Spared(due, e.Span), e.Left)
}
