package pace

import (
	"slices"
	"sync"
	"time"
)

// memory is how long a slow response outweighs faster ones. It exceeds the time between
// the requests of a waiter, and between a failure and its retry.
const memory = 15 * time.Second

// Estimate follows the response time of a store. It keeps a maximum and not a mean,
// because a store can serve reads at once and need seconds for each write. The zero
// value is a store that responds at once. An Estimate is safe for concurrent use.
type Estimate struct {
	mu    sync.Mutex
	peaks []response // oldest first; each was slower than all later responses
}

type response struct {
	took    time.Duration
	arrived time.Time
}

// Observe records a response that has just arrived and took this long.
func (e *Estimate) Observe(took time.Duration) {
	now := time.Now()
	e.mu.Lock()
	defer e.mu.Unlock()
	for len(e.peaks) > 0 && e.peaks[len(e.peaks)-1].took <= took {
		e.peaks = e.peaks[:len(e.peaks)-1]
	}
	e.peaks = append(e.peaks, response{took, now})
	recent := slices.IndexFunc(e.peaks, func(r response) bool { return now.Sub(r.arrived) < memory })
	e.peaks = slices.Delete(e.peaks, 0, recent)
}

// Slowest returns the longest response time in the 15s up to the latest response. Time
// alone does not lower it, because an idle client has no sign that the store has recovered.
func (e *Estimate) Slowest() time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.peaks) == 0 {
		return 0
	}
	return e.peaks[0].took
}

// Patience returns the [Patience] for the slowest recent response.
func (e *Estimate) Patience(least, most time.Duration) time.Duration {
	return Patience(e.Slowest(), least, most)
}

// Patience returns how long a request may go without a response before that suggests a
// fault: twice the response time, within the bounds. If they conflict, it returns least.
func Patience(responseTime, least, most time.Duration) time.Duration {
	return max(least, min(2*responseTime, most))
}
