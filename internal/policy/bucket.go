package policy

import (
	"time"

	"golang.org/x/time/rate"
)

// maxDelay keeps the delay of very low rates within a Duration.
const maxDelay = 1000 * 24 * time.Hour

// Bucket is a token bucket. The zero value is unlimited.
type Bucket struct{ limiter *rate.Limiter }

// NewBucket returns a full bucket. The rate may be Unlimited.
func NewBucket(perSecond float64, burst int) Bucket {
	if perSecond == Unlimited {
		return Bucket{}
	}
	return Bucket{rate.NewLimiter(rate.Limit(perSecond), burst)}
}

// Full reports whether the bucket is equivalent to a new one.
func (b Bucket) Full(now time.Time) bool {
	return b.limiter == nil || b.limiter.TokensAt(now) >= float64(b.limiter.Burst())
}

// Delay returns the time until a token is available. As in package rate, less
// than a nanosecond counts as zero.
func (b Bucket) Delay(now time.Time) time.Duration {
	if b.limiter == nil {
		return 0
	}
	seconds := max(1-b.limiter.TokensAt(now), 0) / float64(b.limiter.Limit())
	return time.Duration(min(seconds*float64(time.Second), float64(maxDelay)))
}

// Take takes a token, and reports whether there was one.
func (b Bucket) Take(now time.Time) bool { return b.limiter == nil || b.limiter.AllowN(now, 1) }
