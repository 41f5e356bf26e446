package consullock

import (
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestOverlapIfSlow(t *testing.T) {
	const requests, slow = 17, 3 * time.Second
	for name, tt := range map[string]struct {
		response, want       time.Duration
		connections, refused int64
	}{
		"fast":                 {time.Millisecond, requests * time.Millisecond, 1, 0},
		"slow":                 {slow, slow + overlapDelay, requests, 0},
		"slow, one connection": {slow, requests * slow, 1, requests - 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var open, refused atomic.Int64
				request := func() error {
					defer open.Add(-1)
					if open.Add(1) > tt.connections {
						refused.Add(1)
						return errors.New("too many connections")
					}
					time.Sleep(tt.response)
					return nil
				}
				start := time.Now()
				err := overlapIfSlow(slices.Repeat([]func() error{request}, requests))
				if took := time.Since(start); err != nil || took != tt.want || refused.Load() != tt.refused {
					t.Errorf("got %v after %v with %d refusals, want nil after %v with %d", err, took, refused.Load(), tt.want, tt.refused)
				}
			})
		})
	}
}
