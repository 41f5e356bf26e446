package pace_test

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/internal/pace"
)

const ms, sec = time.Millisecond, time.Second

func TestEstimateIsTheSlowestRecentResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var e pace.Estimate
		var before time.Duration
		start := time.Now()
		for _, step := range []struct{ at, took, want time.Duration }{
			{0, ms, ms},
			{10 * sec, 3 * sec, 3 * sec},
			{20 * sec, 2 * sec, 3 * sec},
			{25*sec - 1, ms, 3 * sec},
			{25 * sec, ms, 2 * sec}, // a fast read does not hide the second slow write
			{35 * sec, ms, ms},
			{40 * sec, 5 * sec, 5 * sec},
			{time.Hour, 2 * ms, 2 * ms},
		} {
			time.Sleep(step.at - time.Since(start))
			if got := e.Slowest(); got != before {
				t.Errorf("before the response at %v: %v, want %v", step.at, got, before)
			}
			e.Observe(step.took)
			if got := e.Slowest(); got != step.want {
				t.Errorf("after the response at %v: %v, want %v", step.at, got, step.want)
			}
			before = step.want
		}
	})
}

func TestPatience(t *testing.T) {
	for _, tt := range []struct{ took, least, most, want time.Duration }{
		{0, sec, 10 * sec, sec},
		{3 * sec, sec, 10 * sec, 6 * sec},
		{20 * sec, sec, 10 * sec, 10 * sec},
		{3 * sec, 2 * sec, sec, 2 * sec},
	} {
		var e pace.Estimate
		e.Observe(tt.took)
		if got := e.Patience(tt.least, tt.most); got != tt.want {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}

func TestBackoff(t *testing.T) {
	b := pace.Backoff{First: 50 * ms, Max: sec}
	for failures, want := range map[int]time.Duration{0: 50 * ms, 1: 50 * ms, 2: 100 * ms, 5: 800 * ms, 6: sec, 1 << 30: sec} {
		if got := b.Ceiling(failures); got != want {
			t.Errorf("Ceiling(%d) = %v, want %v", failures, got, want)
		}
		if got := pace.Retry(failures); got <= want/2 || got > want {
			t.Errorf("Retry(%d) = %v, want above %v and at most %v", failures, got, want/2, want)
		}
	}
}

func TestJitterOfTinyDuration(t *testing.T) {
	for _, d := range []time.Duration{-1, 0, 1, 2} {
		if got := pace.Jitter(d, rand.N); got != d {
			t.Errorf("Jitter(%v) = %v", d, got)
		}
	}
}
