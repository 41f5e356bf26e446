package lease_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/lease"
)

func TestBackoff(t *testing.T) {
	for _, tt := range []struct {
		first             time.Duration
		failures          int
		longest, shortest time.Duration
	}{
		{50 * ms, 1, 50 * ms, 25*ms + 1},
		{50 * ms, 2, 100 * ms, 50*ms + 1},
		{50 * ms, 6, 1600 * ms, 800*ms + 1},
		{50 * ms, 7, 2 * sec, sec + 1},
		{50 * ms, 1 << 30, 2 * sec, sec + 1},
		{time.Minute, 5, time.Minute, 30*sec + 1},
	} {
		p := policy()
		p.RetryInterval = tt.first
		what := fmt.Sprintf("Backoff(%d) from %v", tt.failures, tt.first)
		equal(t, what, p.Backoff(tt.failures), tt.longest)
		p.Rand = maxJitter
		equal(t, what+" with jitter", p.Backoff(tt.failures), tt.shortest)
	}
}

func TestRetriesExhausted(t *testing.T) {
	for _, tt := range []struct {
		maxRetries, failures int
		want                 bool
	}{{10, 10, false}, {10, 11, true}, {0, 1, true}, {-1, 1 << 30, false}} {
		p := lease.Policy{MaxRetries: tt.maxRetries}
		equal(t, fmt.Sprintf("RetriesExhausted(%d) of %d", tt.failures, tt.maxRetries), p.RetriesExhausted(tt.failures), tt.want)
	}
}
