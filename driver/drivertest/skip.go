package drivertest

import (
	"fmt"
	"testing"

	"github.com/go-dlm/dlm/internal/testskip"
)

// Skip skips a test because the machine lacks something, such as a server. If CI or
// DLM_TEST_REQUIRE is set in the environment, it fails the test instead.
func Skip(tb testing.TB, format string, args ...any) {
	tb.Helper()
	testskip.Skip(tb, fmt.Sprintf(format, args...))
}
