// Command tiers checks that every test, build tag and Make target belongs to a tier. Run it
// from the root of the repository:
//
//	tiers [TARGET...]
//
// The arguments are the Make targets that only people run.
//
// It keeps no list of the tiers' contents. It reads the commands that .ci/run and .ci/nightly
// print with --dry-run, and those of the Make targets that they call. The rules:
//
//   - Some command runs each Go test, example, fuzz test and benchmark, with all its subtests.
//   - If a test's file uses package longtest, a command with the tag "long" does so too.
//   - Each alternative of a -run or -skip pattern matches a top-level test; one of -skip, in
//     one package only.
//   - Each Python and TypeScript test file is where its runner looks, and that runner runs.
//   - Some command sets each build tag that the toolchain does not set itself.
//   - Each Make target is run by a tier, or is an argument.
package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
)

func main() {
	faults, err := check(os.Args[1:])
	for _, f := range faults {
		fmt.Fprintln(os.Stderr, "tiers:", f)
	}
	if len(faults) > 0 {
		fmt.Fprintln(os.Stderr, "tiers: correct the name or tag, or add a command to .ci/run or .ci/nightly; both run on linux/amd64")
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "tiers:", err)
	}
	if err != nil || len(faults) > 0 {
		os.Exit(1)
	}
}

// check returns the violations in the repository of the working directory.
func check(byHand []string) ([]string, error) {
	s, err := readSource()
	if err != nil {
		return nil, err
	}
	p, err := readPlan(s.module, ".ci/run", ".ci/nightly")
	if err != nil {
		return nil, err
	}
	return slices.Concat(
		checkGoTests(s, p),
		checkPatterns(s, p),
		checkClientTests(s, p),
		checkTags(s, p),
		checkTargets(s, p, byHand),
	), nil
}

// output runs a command in English, and without the options of an enclosing make.
func output(name string, args ...string) (string, error) {
	cmd := exec.CommandContext(context.Background(), name, args...)
	cmd.Env = append(os.Environ(), "LC_ALL=C", "MAKEFLAGS=")
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w", cmd, err)
	}
	return string(out), nil
}

// splitNUL returns the fields of a text in which each ends with a NUL byte.
func splitNUL(text string) []string {
	fields := strings.Split(text, "\x00")
	return fields[:len(fields)-1]
}
