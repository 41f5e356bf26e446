package suspend

import (
	"testing"
	"time"
)

func TestCacheNoticesSuspend(t *testing.T) {
	const instant = time.Microsecond
	for _, tt := range []struct {
		name                   string
		awake, asleep, stepped time.Duration
		wantReads              int
	}{
		{"frequent calls share a reading", freshness - instant, 0, 0, 1},
		{"an old reading is replaced", freshness, 0, 0, 2},
		{"a long suspend", instant, time.Hour, 0, 2},
		{"a short suspend", instant, freshness, 0, 2},
		{"a suspend and a step forward", instant, time.Hour, time.Hour, 2},
		{"a suspend and a longer step back", instant, time.Hour, -2 * time.Hour, 2},
		{"a step back that hides all time since the reading", freshness, time.Hour, -time.Hour - freshness, 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			total, reads := time.Minute, 0
			c := cache{read: func() time.Duration {
				reads++
				return total
			}}
			c.at(moment{})
			total += tt.asleep
			got := c.at(moment{monotonic: tt.awake, wall: tt.awake + tt.asleep + tt.stepped})
			if got != total || reads != tt.wantReads {
				t.Errorf("got %v after %d readings, want %v after %d", got, reads, total, tt.wantReads)
			}
		})
	}
}
