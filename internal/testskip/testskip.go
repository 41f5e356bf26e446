// Package testskip skips tests for which the machine lacks something, such as a server or root.
package testskip

import (
	"fmt"
	"os"
	"strings"
)

// TB is the part of testing.TB that [Skip] needs.
type TB interface {
	Helper()
	Fatalf(format string, args ...any)
	Skipf(format string, args ...any)
}

// Skip skips the test, or fails it if CI or DLM_TEST_REQUIRE is set in the environment.
//
// go test hides skips unless it is verbose. The reason is therefore also added to the file
// that DLM_TEST_SKIPS names, which the make targets print at their end.
func Skip(tb TB, reason string) {
	tb.Helper()
	for _, name := range []string{"CI", "DLM_TEST_REQUIRE"} {
		if os.Getenv(name) != "" {
			tb.Fatalf("%s (%s is set, therefore this is not skipped)", reason, name)
		}
	}
	f, err := os.OpenFile(os.Getenv("DLM_TEST_SKIPS"), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err == nil {
		firstLine, _, _ := strings.Cut(reason, "\n")
		fmt.Fprintln(f, firstLine)
		_ = f.Close() // the list is only a notice
	}
	tb.Skipf("%s", reason)
}
