package cas

import (
	"sync"
	"time"
)

// storeTime translates between the store's wall clock and the backend's monotonic clock, by
// the last read. It orders arrivals and makes a holder more cautious; it never ends a lease.
type storeTime struct {
	mu          sync.Mutex
	read        time.Time // the store's time, at some point between asked and seen
	asked, seen time.Duration
}

func (t *storeTime) set(read time.Time, asked, seen time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.read, t.asked, t.seen = read, asked, seen
}

// likely returns the store's most likely time at a time of the backend.
func (t *storeTime) likely(at time.Duration) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.read.Add(at - (t.asked+t.seen)/2)
}

// until returns a time of the backend, and how far the store's clock was at least from due then.
func (t *storeTime) until(due time.Time) (from, left time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.asked, due.Sub(t.read)
}

// observeRead notes the response to a read that was sent at asked.
func (b *Backend) observeRead(rec Record, asked time.Duration) {
	now := b.now()
	b.responses.Observe(now - asked)
	b.storeTime.set(b.wallClock(rec), asked, now)
}

// wallClock returns the store's time of a response. If the store rounds its time down, the
// client's clock supplies the missing digits.
func (b *Backend) wallClock(rec Record) time.Time {
	if rec.Now.IsZero() {
		return time.Now()
	}
	return rec.Now.Add(min(max(time.Since(rec.Now), 0), b.opts.ClockResolution))
}
