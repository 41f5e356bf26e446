package main

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

type files = map[string]string

// tier returns a script with one part for each body, named a, b and so on.
func tier(settings string, bodies ...string) string {
	lines := []string{"#!/usr/bin/env bash", "set -euo pipefail", "source .ci/parts.sh", "part_setup() { :; }", settings}
	for i, body := range bodies {
		name := string(rune('a' + i))
		lines = append(lines, "part "+name+" summary", "part_"+name+"() { "+body+"; }")
	}
	return strings.Join(append(lines, `run_parts "$@"`), "\n")
}

// enterRepository changes to a new repository with these files and the real .ci/parts.sh.
func enterRepository(t *testing.T, content files) {
	library, err := os.ReadFile("../../.ci/parts.sh")
	if err != nil {
		t.Fatal(err)
	}
	content[".ci/parts.sh"] = string(library)
	t.Chdir(t.TempDir())
	for name, text := range content {
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := output("git", "init", "-q"); err != nil {
		t.Fatal(err)
	}
}

func TestCheck(t *testing.T) {
	const (
		makefile = "x := 1\ntest: setup\n\tscripts/go-test.sh -skip '^Test(Crowd|Storm)$$|^TestTable$$/^slow$$' $$(echo ./...)\nsetup:\nhelp:\n"
		crowd    = "run scripts/go-test.sh -tags long -run '^TestCrowd$' ./a"
		slow     = "run scripts/go-test.sh -run '^TestTable$/^slow$' ./a"
		newTest  = "package a\nfunc TestNew()"
	)
	for name, tt := range map[string]struct {
		change files
		want   []string
	}{
		"all are run":    {},
		"new package":    {change: files{"b/b_test.go": newTest}},
		"test data":      {change: files{"testdata/b_test.go": newTest}},
		"skipped test":   {files{".ci/nightly": tier("", slow)}, []string{"no tier runs TestCrowd"}},
		"skipped rows":   {files{".ci/nightly": tier("", crowd)}, []string{"no tier runs TestTable/^slow$"}},
		"namesake":       {files{"b/b_test.go": "package b\nfunc TestCrowd()"}, []string{"b/b_test.go: no tier runs TestCrowd", "does in [a b]"}},
		"new tag":        {files{"a/b_test.go": "//go:build soak\n\n" + newTest}, []string{"runs TestNew", "build tag soak"}},
		"known tag":      {files{"a/b_test.go": "//go:build long\n\n" + newTest}, []string{"runs TestNew"}},
		"no detector":    {files{"a/b_test.go": "//go:build !race\n\n" + newTest}, []string{"runs TestNew"}},
		"other platform": {files{"a/b_windows_test.go": newTest}, []string{"runs TestNew"}},
		"other module":   {files{"b/go.mod": "module b", "b/b_test.go": newTest}, []string{"runs TestNew"}},
		"negated tag":    {files{"a/b.go": "//go:build linux && !no_b\n\npackage a"}, []string{"build tag no_b"}},
		"benchmark":      {files{"a/b_test.go": "package a\nfunc BenchmarkNew()"}, []string{"runs BenchmarkNew"}},
		"never scaled":   {files{"a/b_test.go": "package a\nimport \"m/longtest\"\nfunc TestNew()"}, []string{"TestNew with the tag long"}},
		"renamed test":   {files{"a/a_test.go": "package a\nfunc TestTable()"}, []string{"-run ^TestCrowd$", "-skip ^Test(Crowd|Storm)$"}},
		"new target":     {files{"Makefile": makefile + "soak: setup\n"}, []string{"the target soak"}},
		"removed target": {files{"Makefile": strings.TrimSuffix(makefile, "help:\n")}, []string{"by_hand has help"}},
		"no pytest":      {files{"clients/python/tests/test_a.py": ""}, []string{"test_a.py"}},
		"stray file": {files{
			".ci/run":                               tier("", "run make test", "run npm --prefix clients/typescript test"),
			"clients/typescript/test/a.test.ts":     "",
			"clients/typescript/test/sub/b.test.ts": "",
		}, []string{"b.test.ts"}},
	} {
		t.Run(name, func(t *testing.T) {
			content := files{
				"go.mod":      "module m\n\ngo 1.26\n",
				"Makefile":    makefile,
				"a/a_test.go": "package a\nfunc TestMain()\nfunc TestCrowd()\nfunc TestTable()",
				".ci/run":     tier("", "run make test"),
				".ci/nightly": tier("", crowd, slow),
			}
			maps.Copy(content, tt.change)
			enterRepository(t, content)
			got, err := check([]string{"help"})
			if err != nil || !slices.EqualFunc(got, tt.want, strings.Contains) {
				t.Errorf("got %q, %v, want %q", got, err, tt.want)
			}
		})
	}
}

func TestCommandsThatMayLeaveTestsOutAreRefused(t *testing.T) {
	for _, command := range []string{"go test -short .", "go test . -run A", "go test . || true"} {
		if err := new(plan).addCommand(command); err == nil {
			t.Errorf("%q was accepted", command)
		}
	}
}
