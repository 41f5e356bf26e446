package task

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestCleanupContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for timeout, want := range map[time.Duration]time.Duration{0: time.Second, time.Millisecond: time.Second, time.Minute: time.Minute} {
			start := time.Now()
			parent, cancelParent := context.WithTimeout(t.Context(), timeout)
			ctx, cancel := CleanupContext(parent, time.Second)
			<-ctx.Done()
			if got := time.Since(start); got != want {
				t.Errorf("a caller with %v left waits %v, want %v", timeout, got, want)
			}
			cancel()
			cancelParent()
		}
	})
}
