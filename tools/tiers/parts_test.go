package main

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// TestParts tests .ci/parts.sh.
func TestParts(t *testing.T) {
	const (
		mark      = `mark() { printf %s "$1" >>ran; }`
		unchecked = `echo 'TestA: too slow' >>"$DLM_TEST_UNCHECKED"`
	)
	for name, tt := range map[string]struct {
		script, args string
		code         int
		ran, output  string
	}{
		"all pass":            {tier(mark, "run mark 1", "run mark 2"), "", 0, "12", `a +passed +0m\d\ds +0\nb +passed.*\ntotal +passed`},
		"a command fails":     {tier(mark, "run false; run mark 1", "run mark 2"), "", 1, "12", `a +FAILED.*\nb +passed.*\ntotal +FAILED`},
		"a part breaks":       {tier(mark, "false; run mark 1", "run mark 2"), "", 1, "2", `a +FAILED.*\nb +passed`},
		"by name":             {tier(mark, "run false", "run mark 2"), "b", 0, "2", `setup +passed.*\nb +passed`},
		"unknown name":        {tier(mark, "run mark 1"), "a z", 2, "", `no part or option 'z'`},
		"undeclared part":     {tier("part_z() { :; }", ":"), "", 2, "", `nothing runs part_z`},
		"list":                {tier(mark, "run mark 1", "run mark 2"), "--list", 0, "", `^a\nb\n$`},
		"dry run":             {tier(mark, "run mark '1 2'"), "--dry-run", 0, "", `\+ mark '1 2'\n$`},
		"unchecked, counted":  {tier("", unchecked, ":"), "", 0, "", `a +passed.* 1\nb +passed.* 0\n`},
		"unchecked, required": {tier("require_checked=true", unchecked, ":"), "", 1, "", `(?s)not checked: TestA.*a +FAILED.*b +passed`},
	} {
		t.Run(name, func(t *testing.T) {
			enterRepository(t, files{".ci/run": tt.script})
			cmd := exec.CommandContext(t.Context(), ".ci/run", strings.Fields(tt.args)...)
			out, err := cmd.CombinedOutput()
			ran, _ := os.ReadFile("ran") // it exists only after a mark
			if cmd.ProcessState.ExitCode() != tt.code || string(ran) != tt.ran || !regexp.MustCompile(tt.output).Match(out) {
				t.Errorf("%v after %q, want exit code %d after %q, and %s in:\n%s", err, ran, tt.code, tt.ran, tt.output, out)
			}
		})
	}
}
