package suspend

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestClockCountsSuspends(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		total := time.Minute
		c := &Clock{base: time.Now(), first: total, total: func() time.Duration { return total }}
		for _, step := range []struct {
			name                      string
			awake, wall, asleep, want time.Duration
		}{
			{"awake", time.Second, 0, 0, time.Second},
			{"a suspend", 0, time.Hour, time.Hour, time.Hour + time.Second},
			{"a step of the wall clock", 0, time.Hour, 0, time.Hour + time.Second},
			{"a lower reading", 0, time.Hour, -time.Millisecond, time.Hour + time.Second},
		} {
			time.Sleep(step.awake)
			total += step.asleep
			c.lead -= step.wall // as if the wall clock had advanced without the monotonic clock
			if got := c.Now(); got != step.want {
				t.Errorf("%s: %v, want %v", step.name, got, step.want)
			}
		}
	})
}
