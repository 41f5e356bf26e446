package sqlitelock_test

import (
	"testing"

	"github.com/go-dlm/dlm/patterntest"
)

// TestPatterns runs alone. Beside the other tests, a call in its storms can wait
// for the file longer than a handed-over grant lasts.
func TestPatterns(t *testing.T) {
	patterntest.Run(t, patterntest.Over(harness))
}
