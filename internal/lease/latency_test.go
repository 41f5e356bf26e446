package lease_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/lease"
)

func TestLatency(t *testing.T) {
	var l lease.Latency
	for _, tt := range []struct{ took, now, want time.Duration }{
		{ms, 0, ms},
		{3 * sec, 10 * sec, 3 * sec},
		{ms, 25*sec - 1, 3 * sec},
		{2 * ms, 25 * sec, 2 * ms},
	} {
		l.Record(tt.took, tt.now)
		equal(t, fmt.Sprint("slowest at ", tt.now), l.Slowest(), tt.want)
	}
}
