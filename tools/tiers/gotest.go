package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"path"
	"regexp"
	"slices"
	"strings"
)

// A goTest is one call of go test.
type goTest struct {
	dirs             []string // of its packages, relative to the root of the repository
	tags             []string
	run, skip, bench []selector
}

// A selector is one alternative of a pattern of go test.
type selector struct {
	test     *regexp.Regexp
	subtests string // the pattern after the first slash; empty for the whole test
}

// parseGoTest reads the arguments of go test. It refuses a flag that it does not know,
// because that might leave tests out.
func parseGoTest(module string, args []string) (goTest, error) {
	flags := flag.NewFlagSet("go test", flag.ContinueOnError)
	flags.SetOutput(io.Discard)
	dir := flags.String("C", ".", "")
	tags := flags.String("tags", "", "")
	run := flags.String("run", ".", "")
	skip := flags.String("skip", "", "")
	bench := flags.String("bench", "", "")
	for _, name := range []string{"count", "timeout", "p", "parallel", "benchtime"} {
		flags.String(name, "", "")
	}
	for _, name := range []string{"v", "benchmem"} {
		flags.Bool(name, false, "")
	}
	flags.BoolFunc("race", "", func(value string) error {
		if value != "false" {
			return errors.New("it can only be turned off here")
		}
		return nil
	})
	if err := flags.Parse(args); err != nil {
		return goTest{}, fmt.Errorf("%w; use scripts/go-test.sh for -race, or add the flag to parseGoTest", err)
	}
	if slices.ContainsFunc(flags.Args(), func(arg string) bool { return strings.HasPrefix(arg, "-") }) {
		return goTest{}, errors.New("put the flags before the packages")
	}

	g := goTest{tags: strings.Split(*tags, ",")}
	var errs [4]error
	g.dirs, errs[0] = listDirs(module, *dir, *tags, flags.Args())
	g.run, errs[1] = parsePattern(*run)
	g.skip, errs[2] = parsePattern(*skip)
	g.bench, errs[3] = parsePattern(*bench)
	return g, errors.Join(errs[:]...)
}

// listDirs returns the directories of the packages that patterns match. A dir other than
// the root is a module outside the workspace.
func listDirs(module, dir, tags string, patterns []string) (dirs []string, err error) {
	workspace := "GOWORK="
	if dir != "." {
		workspace = "GOWORK=off"
	}
	list := []string{workspace, "GOOS=linux", "GOARCH=amd64", "go", "list", "-C", dir, "-find", "-tags=" + tags}
	out, err := output("env", append(list, patterns...)...)
	for importPath := range strings.FieldsSeq(out) {
		dirs = append(dirs, path.Join(".", strings.TrimPrefix(importPath, module)))
	}
	return dirs, err
}

// parsePattern splits a pattern as package testing does: into alternatives, and each of those
// into levels.
func parsePattern(pattern string) (selectors []selector, err error) {
	if pattern == "^$" {
		return nil, nil // the usual way to select nothing
	}
	for pattern != "" {
		var alternative string
		alternative, pattern = cutOutsideBrackets(pattern, '|')
		top, subtests := cutOutsideBrackets(alternative, '/')
		test, err := regexp.Compile(top)
		if err != nil {
			return nil, err
		}
		selectors = append(selectors, selector{test, subtests})
	}
	return selectors, nil
}

func cutOutsideBrackets(pattern string, separator byte) (before, after string) {
	depth := 0
	for i := 0; i < len(pattern); i++ {
		switch c := pattern[i]; {
		case c == '\\':
			i++
		case c == '(' || c == '[':
			depth++
		case c == ')' || c == ']':
			depth--
		case c == separator && depth == 0:
			return pattern[:i], pattern[i+1:]
		}
	}
	return pattern, ""
}

// builds reports whether the command compiles a test, on the platform of the tiers.
func (g goTest) builds(t test) bool {
	return slices.Contains(g.dirs, path.Dir(t.file)) && t.builtWith(g.tags)
}

// selection returns the patterns of the subtests that the command selects, and of those that
// it then skips. The empty pattern stands for the whole test.
func (g goTest) selection(t test) (selected, skipped []string) {
	if !g.builds(t) {
		return nil, nil
	}
	if strings.HasPrefix(t.name, "Benchmark") {
		return subtestsOf(t, g.bench), subtestsOf(t, g.skip)
	}
	return subtestsOf(t, g.run), subtestsOf(t, g.skip)
}

func subtestsOf(t test, selectors []selector) (patterns []string) {
	for _, s := range selectors {
		if s.test.MatchString(t.name) {
			patterns = append(patterns, s.subtests)
		}
	}
	return patterns
}
