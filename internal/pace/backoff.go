package pace

import (
	"math/rand/v2"
	"time"
)

// Backoff is a delay that starts at First and doubles with each further failure, up to Max.
// If First exceeds Max, the delay is always First.
type Backoff struct{ First, Max time.Duration }

// Ceiling returns the delay after this many consecutive failures, without jitter.
// A count below one is treated as one.
func (b Backoff) Ceiling(failures int) time.Duration {
	delay := b.First
	for ; failures > 1 && delay < b.Max; failures-- {
		delay = min(2*delay, b.Max)
	}
	return delay
}

// Delay is [Backoff.Ceiling] with [Jitter].
func (b Backoff) Delay(failures int) time.Duration { return Jitter(b.Ceiling(failures), rand.N) }

// Retry returns a backend's usual delay after this many consecutive failures: a [Backoff]
// from 50ms to one second.
func Retry(failures int) time.Duration {
	return Backoff{First: 50 * time.Millisecond, Max: time.Second}.Delay(failures)
}

// Jitter shortens d by less than half, so that clients which failed together do not
// return together. random returns a duration in [0, n) for n > 0, as [rand.N] does.
func Jitter(d time.Duration, random func(n time.Duration) time.Duration) time.Duration {
	if d <= 1 {
		return d
	}
	return d - random(d/2)
}
