package lease

import "time"

// latencyMemory is how long a slow request outweighs faster ones. It exceeds the time
// between the requests of a waiter, and between a failure and its retry.
const latencyMemory = 15 * time.Second

// Latency tracks how slow a store has been lately. It keeps a maximum and not a mean,
// because a store can serve reads at once and need seconds for each write. The zero
// value is a store that responds at once.
type Latency struct {
	slowest time.Duration
	seen    Instant // when slowest was recorded
}

// Record notes a request that ended at now and took this long.
func (l *Latency) Record(took time.Duration, now Instant) {
	if took >= l.slowest || now-l.seen >= latencyMemory {
		l.slowest, l.seen = took, now
	}
}

// Slowest returns the duration of the slowest recent request.
func (l *Latency) Slowest() time.Duration { return l.slowest }
