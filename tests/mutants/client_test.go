package main

import (
	"errors"
	"path/filepath"
	"testing"
)

func TestOnlyAFailingTestCatchesAPythonMutant(t *testing.T) {
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	r, err := newRunner(root, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.close)
	for _, tt := range []struct {
		name, new, test string
		want            error
	}{
		{"caught", "time.CLOCK_MONOTONIC", "suspend", nil},
		{"survives", "+time.CLOCK_BOOTTIME", "suspend", errSurvived},
		{"test was renamed", "time.CLOCK_MONOTONIC", "gone", errNoTest},
		{"does not compile", "(", "suspend", errBuild},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			m := mutant{tt.name, pythonSource + "_lease.py", "time.CLOCK_BOOTTIME", tt.new, pythonTests + "test_clock.py", tt.test}
			if got, err := r.try(t.Context(), m); !errors.Is(err, tt.want) {
				t.Errorf("got %v, want %v\n%s", err, tt.want, got.output)
			}
		})
	}
}
