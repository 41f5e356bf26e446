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
const limit = 6
type box struct{ n *int }
func (b box) set(_ string, n int) { *b.n = n }
func second[T any](values ...T) (last T) { last = values[1]; return }
func rescue() { _ = recover() }
`,
		"m_test.go": `package m
import "testing"
func TestM(t *testing.T) {
	var n int
	box{&n}.set("", 8)
	if checked() != 2 || script != "return 1" || limit != 6 || n != 8 || second(1, 2) != 2 { t.Fail() }
	defer rescue()
	panic("rescued")
}
func TestSkipped(t *testing.T) { t.Skip() }
func TestBroken(t *testing.T) { t.Fail() }
`,
	} {
		if err := os.WriteFile(filepath.Join(root, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	type row struct {
		mutant
		want     error
		ownBuild bool
	}
	for _, rows := range [][]row{
		{
			{mutant{"caught", "m.go", "return 2", "return 0", ".", "TestM"}, nil, false},
			{mutant{"with its signature", "m.go", "func checked() int { return 2", "func checked() int { return 1", ".", "TestM"}, nil, false},
			{mutant{"method", "m.go", "*b.n = n", "_ = n", ".", "TestM"}, nil, false},
			{mutant{"generic", "m.go", "last = values[1]", "last = values[0]", ".", "TestM"}, nil, false},
			{mutant{"constant", "m.go", "limit = 6", "limit = 7", ".", "TestM"}, nil, true},
			{mutant{"embedded", "script.lua", "1", "0", ".", "TestM"}, nil, true},
			{mutant{"survives", "m.go", "return 3", "return 0", ".", "TestM"}, errSurvived, true},
			{mutant{"survives in a method", "m.go", "*b.n = n", "*b.n = +n", ".", "TestM"}, errSurvived, true},
			{mutant{"survives beside recover", "m.go", "_ = recover()", "_ = recover() != nil", ".", "TestM"}, errSurvived, true},
			{mutant{"test was renamed", "m.go", "return 2", "return 0", ".", "TestGone"}, errNoTest, true},
			{mutant{"test is skipped", "m.go", "return 2", "return 0", ".", "TestSkipped"}, errNoTest, true},
			{mutant{"test fails anyway", "m.go", "return 3", "return 0", ".", "TestBroken"}, errControl, false},
			{mutant{"test of a constant fails anyway", "m.go", "limit = 6", "limit = 7", ".", "TestBroken"}, errControl, false},
			{mutant{"crashes before the tests", "m.go", "_ = 4", "panic(4)", ".", "TestM"}, errNoResult, true},
		},
		{
			{mutant{"does not compile", "m.go", "return 2", "return x", ".", "TestM"}, errBuild, true},
			{mutant{"beside one that does not compile", "m.go", "return 2", "return 0", ".", "TestM"}, nil, true},
		},
	} {
		var all []mutant
		for _, tt := range rows {
			all = append(all, tt.mutant)
		}
		r, err := newRunner(root, all)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(r.close)
		for _, tt := range rows {
			t.Run(tt.name, func(t *testing.T) {
				if got, err := r.try(t.Context(), tt.mutant); !errors.Is(err, tt.want) || got.ownBuild != tt.ownBuild {
					t.Errorf("got %v, want %v; own build: %v, want %v\n%s", err, tt.want, got.ownBuild, tt.ownBuild, got.output)
				}
			})
		}
	}
	for _, old := range []string{"return 5", "return"} {
		if _, err := (mutant{file: "m.go", old: old}).apply(root); err == nil {
			t.Errorf("a mutant of %q applies, though that text does not occur exactly once", old)
		}
	}
}
