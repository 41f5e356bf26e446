package main

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestDoctorClockRate(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		rate  float64
		stall time.Duration // between two readings of one sample
		want  string
	}{
		{rate: 1.009},
		{rate: 0.991},
		{rate: 1, stall: time.Second},
		{rate: 1.083, want: "runs 8.3% fast"},
		{rate: 0.917, want: "runs 8.3% slow"},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			monotonic := func() time.Duration { return time.Duration(tt.rate * float64(time.Since(start))) }
			findings := checkClockRate(func() (rateSample, bool) {
				before := monotonic()
				time.Sleep(tt.stall)
				return rateSample{before, time.Since(start), monotonic()}, true
			})
			var got string
			if len(findings) > 0 {
				got, _, _ = strings.Cut(findings[0].Detail, ":")
			}
			if got != tt.want {
				t.Errorf("%+v: got %q", tt, got)
			}
		})
	}
}
