package latency_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/backend/latency"
)

func TestPatienceFollowsResponses(t *testing.T) {
	const s = time.Second
	var e latency.Estimate
	for i, step := range []struct{ response, want time.Duration }{
		{0, s}, {3 * s, s}, {3 * s, 6 * s}, {20 * s, 6 * s}, {20 * s, 10 * s}, {s / 10, s},
	} {
		e.Observe(step.response)
		if got := e.Patience(s, 10*s); got != step.want {
			t.Errorf("after response %d the patience is %v, want %v", i, got, step.want)
		}
	}
}
