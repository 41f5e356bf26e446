package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

var (
	errSurvived = errors.New("survived")
	errNoTest   = errors.New("no test ran")
	errNoResult = errors.New("the test binary failed, but no test did")
	errTimeout  = errors.New("the test hangs instead of failing")
	errBuild    = errors.New("does not compile")
)

// A trial is the result of running a mutant's test.
type trial struct {
	caughtBy string // the first test that failed
	output   string
	ownBuild bool
}

// A runner tries mutants. Those that fit behind a switch share one build.
type runner struct {
	shared   *build
	switched map[string]bool // by name
}

func newRunner(root string, mutants []mutant) (*runner, error) {
	byFile := make(map[string][]mutant)
	for _, m := range mutants {
		if _, err := m.apply(root); err == nil && filepath.Ext(m.file) == ".go" {
			byFile[m.file] = append(byFile[m.file], m)
		}
	}
	files, switched := make(map[string]string), make(map[string]bool)
	for file, mutants := range byFile {
		source, err := os.ReadFile(filepath.Join(root, file))
		if err != nil {
			return nil, err
		}
		var names []string
		files[file], names = addSwitches(string(source), mutants)
		for _, name := range names {
			switched[name] = true
		}
	}
	shared, err := newBuild(root, files)
	return &runner{shared, switched}, err
}

// try runs the mutant's test. It returns an error unless the test fails.
//
// A mutant that the shared build does not catch gets its own. Another mutant may have
// broken the shared one, or a child process may not have inherited the switch.
func (r *runner) try(ctx context.Context, m mutant) (trial, error) {
	if c, ok := m.client(); ok {
		return c.try(ctx, r.shared.root, m)
	}
	if r.switched[m.name] {
		if t, err := m.runTest(ctx, r.shared); err == nil || errors.Is(err, errTimeout) {
			return t, err
		}
	}
	own, err := m.ownBuild(r.shared.root)
	if err != nil {
		return trial{}, err
	}
	defer own.close()
	t, err := m.runTest(ctx, own)
	t.ownBuild = true
	return t, err
}

// compile leaves the packages of the mutant's test in the build cache.
func (r *runner) compile(ctx context.Context, m mutant) error {
	if _, ok := m.client(); ok {
		return nil // nothing is cached
	}
	b := r.shared
	if !r.switched[m.name] {
		var err error
		if b, err = m.ownBuild(b.root); err != nil {
			return err
		}
		defer b.close()
	}
	return b.compile(ctx, m.pkg)
}

func (m mutant) ownBuild(root string) (*build, error) {
	source, err := m.apply(root)
	if err != nil {
		return nil, err
	}
	return newBuild(root, map[string]string{m.file: source})
}

func (m mutant) runTest(ctx context.Context, b *build) (trial, error) {
	binary, err := b.testBinary(ctx, m.pkg)
	if err != nil {
		return trial{}, err
	}
	cmd := b.command(ctx, binary, "-test.v=test2json", "-test.paniconexit0",
		"-test.failfast", "-test.parallel=16", "-test.timeout=3m", "-test.run="+m.test)
	cmd.Dir = filepath.Join(b.root, m.pkg)
	cmd.Env = append(cmd.Env, "PWD="+cmd.Dir, "DLM_TEST_REQUIRE=all", switchVariable+"="+m.name)
	out, err := cmd.CombinedOutput()
	if ctx.Err() != nil {
		return trial{}, ctx.Err()
	}
	if _, exited := errors.AsType[*exec.ExitError](err); err != nil && !exited {
		return trial{}, err
	}
	return judge(string(out), err != nil)
}

// marker starts the lines that the testing package itself writes under -test.v=test2json.
const marker = "\x16"

// judge reads the output of a test binary.
func judge(out string, failed bool) (trial, error) {
	t := trial{output: strings.ReplaceAll(out, marker, "")}
	if _, rest, ok := strings.Cut(out, marker+"--- FAIL: "); ok {
		t.caughtBy, _, _ = strings.Cut(rest, " ")
	}
	switch {
	case strings.Contains(t.output, "panic: test timed out"):
		return t, errTimeout
	case strings.Contains(t.output, "therefore this is not skipped"):
		return t, fmt.Errorf("%w: a server is missing", errNoTest)
	case t.caughtBy != "":
		return t, nil
	case failed:
		return t, errNoResult
	case strings.Contains(out, marker+"--- PASS: "):
		return t, errSurvived
	}
	return t, errNoTest
}
