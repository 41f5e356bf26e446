package sqlitelock_test

import (
	"testing"

	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/patterntest"
)

// SQLite is slow under the race detector, and its connections share one allocator
// lock. With more cases at once, the storms would starve the others.
func TestPatterns(t *testing.T) {
	slots := make(chan struct{}, 4) // two groups hold one each while their cases run
	patterntest.Run(t, patterntest.Over(func(tb testing.TB) *drivertest.Harness {
		slots <- struct{}{}
		tb.Cleanup(func() { <-slots })
		return harness(tb)
	}))
}
