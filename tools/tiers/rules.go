package main

import (
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
)

func checkGoTests(s *source, p *plan) (faults []string) {
	long := slices.DeleteFunc(slices.Clone(p.goTests), func(g goTest) bool { return !slices.Contains(g.tags, "long") })
	for _, t := range s.tests {
		if missing := notRun(t, p.goTests); missing != "" {
			faults = append(faults, fmt.Sprintf("%s: no tier runs %s", t.file, missing))
		} else if t.scaled && notRun(t, long) != "" {
			faults = append(faults, fmt.Sprintf("%s: the file uses longtest, but no tier runs %s with the tag long", t.file, notRun(t, long)))
		}
	}
	return faults
}

// notRun names a part of a test that none of the commands runs, or returns "". Subtests that
// one command skips count as run if another selects them with the same pattern.
func notRun(t test, commands []goTest) string {
	var complete []string // the patterns that a command runs without skipping anything
	for _, g := range commands {
		if selected, skipped := g.selection(t); len(skipped) == 0 {
			complete = append(complete, selected...)
		}
	}
	missing := t.name
	for _, g := range commands {
		selected, skipped := g.selection(t)
		if !slices.Contains(selected, "") {
			continue
		}
		i := slices.IndexFunc(skipped, func(pattern string) bool { return !slices.Contains(complete, pattern) })
		if i < 0 {
			return ""
		}
		missing = path.Join(t.name, skipped[i])
	}
	return missing
}

// checkPatterns finds the patterns of tests that were renamed or removed, and tests that are
// skipped only because they have the name of another.
func checkPatterns(s *source, p *plan) (faults []string) {
	for _, g := range p.goTests {
		for _, run := range g.run {
			if !slices.ContainsFunc(s.tests, func(t test) bool { return run.test.MatchString(t.name) && g.builds(t) }) {
				faults = append(faults, fmt.Sprintf("-run %s matches no test in %s", run.test, g.dirs))
			}
		}
		// Commands with different packages and tags share one list of tests to skip.
		for _, skip := range g.skip {
			if dirs := s.dirsWith(skip.test); len(dirs) != 1 {
				faults = append(faults, fmt.Sprintf("-skip %s must match tests in one package, but does in %s", skip.test, dirs))
			}
		}
	}
	slices.Sort(faults)
	return slices.Compact(faults)
}

// clientRunners has the files that a runner finds, and the command that starts it.
var clientRunners = map[string]*regexp.Regexp{
	"clients/python/tests/test_*.py":    regexp.MustCompile(`-m pytest -q$`),
	"clients/typescript/test/*.test.ts": regexp.MustCompile(`npm --prefix clients/typescript test$`),
	// TestPythonServers starts this file.
	"clients/python/tests/servers/test_servers.py": regexp.MustCompile(`go-test\.sh .*-tags long `),
}

func checkClientTests(s *source, p *plan) (faults []string) {
	for _, file := range s.clientTests {
		if !p.runsClientTest(file) {
			faults = append(faults, fmt.Sprintf("%s: no tier runs this file; the runners find %s", file, slices.Sorted(maps.Keys(clientRunners))))
		}
	}
	return faults
}

func (p *plan) runsClientTest(file string) bool {
	for files, command := range clientRunners {
		if found, _ := path.Match(files, file); found {
			return slices.ContainsFunc(p.commands, command.MatchString)
		}
	}
	return false
}

// toolchainTag matches the tags that the go command sets for a platform, a version or a flag,
// and the conventional one of a generator.
var toolchainTag = regexp.MustCompile(`^(linux|darwin|dragonfly|(free|net|open)bsd|windows|unix|amd64|arm64|cgo|ignore|race|go1\.\d+)$`)

func checkTags(s *source, p *plan) (faults []string) {
	for _, tag := range slices.Sorted(maps.Keys(s.tags)) {
		if !toolchainTag.MatchString(tag) && !slices.Contains(p.tags, tag) {
			faults = append(faults, fmt.Sprintf("%s: no tier sets the build tag %s", s.tags[tag], tag))
		}
	}
	return faults
}

func checkTargets(s *source, p *plan, byHand []string) (faults []string) {
	for _, target := range s.targets {
		if !slices.Contains(p.targets, target) && !slices.Contains(byHand, target) {
			faults = append(faults, fmt.Sprintf("Makefile: no tier runs the target %s; if it is a tool, add it to by_hand", target))
		}
	}
	for _, target := range byHand {
		if !slices.Contains(s.targets, target) {
			faults = append(faults, fmt.Sprintf("Makefile: by_hand has %s, which is no target", target))
		}
	}
	return faults
}
