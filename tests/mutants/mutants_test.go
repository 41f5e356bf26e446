package main

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// A change that outdates a mutant fails here, without a run of the mutants.
func TestMutantsApply(t *testing.T) {
	names := make(map[string]bool)
	for _, m := range mutants {
		if names[m.name] {
			t.Errorf("%s: the name is used twice", m.name)
		}
		names[m.name] = true
		if m.old == m.new || m.pkg == "" || m.test == "" {
			t.Errorf("%s: needs a change, a package and a test", m.name)
		}
		if _, err := m.apply("../.."); err != nil {
			t.Errorf("%s: %v", m.name, err)
		}
	}
}

func TestOnlyAFailingTestCatchesAMutant(t *testing.T) {
	t.Setenv("GOWORK", "off")
	root := t.TempDir()
	for name, content := range map[string]string{
		"go.mod":     "module example.com/m\n\ngo 1.26\n",
		"script.lua": "return 1",
		"m.go": `package m
import _ "embed"
//go:embed script.lua
var script string
func checked() int { return 2 }
func unchecked() int { return 3 }
func init() { _ = 4 }
`,
		"m_test.go": `package m
import "testing"
func TestM(t *testing.T) { if checked() != 2 || script != "return 1" { t.Fail() } }
func TestSkipped(t *testing.T) { t.Skip() }
`,
	} {
		if err := os.WriteFile(filepath.Join(root, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, tt := range []struct {
		mutant
		want error
	}{
		{mutant{"caught", "m.go", "return 2", "return 0", ".", "TestM"}, nil},
		{mutant{"embedded", "script.lua", "1", "0", ".", "TestM"}, nil},
		{mutant{"survives", "m.go", "return 3", "return 0", ".", "TestM"}, errSurvived},
		{mutant{"does not compile", "m.go", "return 2", "return x", ".", "TestM"}, errBuild},
		{mutant{"test was renamed", "m.go", "return 2", "return 0", ".", "TestGone"}, errNoTest},
		{mutant{"test is skipped", "m.go", "return 2", "return 0", ".", "TestSkipped"}, errNoTest},
		{mutant{"crashes before the tests", "m.go", "_ = 4", "panic(4)", ".", "TestM"}, errNoResult},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if got, err := tt.try(t.Context(), root); !errors.Is(err, tt.want) {
				t.Errorf("got %v, want %v\n%s", err, tt.want, got.output)
			}
		})
	}
	for _, old := range []string{"return 5", "return"} {
		if _, err := (mutant{file: "m.go", old: old}).apply(root); err == nil {
			t.Errorf("a mutant of %q applies, though that text does not occur exactly once", old)
		}
	}
}
