package patterntest

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
)

// Bench measures an uncontended lock on eight keys, acquired in one step (if the
// store supports that) and key by key. It also reports the time of the acquisition
// alone.
func Bench(b *testing.B, cfg *Config) {
	var keys []string
	for i := range 8 {
		keys = append(keys, "k"+strconv.Itoa(i))
	}
	m := cfg.Open(b)(nil)
	for _, way := range []struct {
		name string
		m    dlm.LockManager
	}{
		{"Multi8", m},
		{"Multi8OneByOne", struct{ dlm.LockManager }{m}}, // as through a wrapper
	} {
		b.Run(way.name, func(b *testing.B) {
			ctx := context.Background()
			var took time.Duration
			for b.Loop() {
				start := time.Now()
				l, err := dlm.AcquireMulti(ctx, way.m, keys, ttl)
				took += time.Since(start)
				if err == nil {
					err = l.Release(ctx)
				}
				if err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(float64(took.Nanoseconds())/float64(b.N), "acquire-ns/op")
		})
	}
}
