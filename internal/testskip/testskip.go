// Package testskip records what a run of the tests left out: tests for which the machine
// lacks something, such as a server or root, and checks for which it was too slow.
package testskip

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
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
	_ = record("DLM_TEST_SKIPS", reason) // the list is only a notice
	tb.Skipf("%s", reason)
}

// Logger is the part of testing.TB that [NotChecked] needs.
type Logger interface {
	Helper()
	Name() string
	Logf(format string, args ...any)
	Errorf(format string, args ...any)
}

// NotChecked logs that a test could not make one of its checks. The test goes on.
//
// It also adds a line to the file that DLM_TEST_UNCHECKED names. The test scripts print
// that file, and .ci/nightly fails unless it is empty.
func NotChecked(tb Logger, reason string) {
	tb.Helper()
	tb.Logf("not checked: %s", reason)
	line := fmt.Sprintf("%s %s: %s", filepath.Base(os.Args[0]), tb.Name(), reason)
	if err := record("DLM_TEST_UNCHECKED", line); err != nil {
		tb.Errorf("recording a check that was not made: %v", err)
	}
}

// record appends the first line of text to the file that an environment variable names, if any.
func record(variable, text string) error {
	path := os.Getenv(variable)
	if path == "" {
		return nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	firstLine, _, _ := strings.Cut(text, "\n")
	_, err = fmt.Fprintln(f, firstLine)
	return errors.Join(err, f.Close())
}
