package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
)

var (
	errSurvived = errors.New("survived")
	errNoTest   = errors.New("no test ran")
	errNoResult = errors.New("the test binary failed, but no test did")
	errTimeout  = errors.New("the test hangs instead of failing")
	errBuild    = errors.New("does not compile")
	errControl  = errors.New("the test does not pass without the mutant")
)

// A trial is the result of running a mutant's test.
type trial struct {
	caughtBy string // the first test that failed
	output   string
	ownBuild bool
}

// A runner tries mutants. Those that fit behind a switch share one build.
type runner struct {
	shared    *build
	switched  map[string]bool // by name
	unchanged *build

	mu       sync.Mutex
	controls map[mutant]func() (trial, error) // the runs of tests without a mutant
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
	if err != nil {
		return nil, err
	}
	unchanged, err := newBuild(root, nil)
	if err != nil {
		shared.close()
		return nil, err
	}
	controls := make(map[mutant]func() (trial, error))
	return &runner{shared: shared, switched: switched, unchanged: unchanged, controls: controls}, nil
}

func (r *runner) close() {
	r.shared.close()
	r.unchanged.close()
}

// try returns an error unless the mutant's test fails with the mutant and passes without it.
func (r *runner) try(ctx context.Context, m mutant) (trial, error) {
	t, err := r.runMutated(ctx, m)
	if err != nil {
		return t, err
	}
	control, err := r.control(ctx, m)
	switch {
	case errors.Is(err, errSurvived):
		return t, nil
	case err == nil:
		return control, fmt.Errorf("%w: %s failed", errControl, control.caughtBy)
	}
	return control, fmt.Errorf("%w: %w", errControl, err)
}

// control runs the mutant's test without the mutant, and returns errSurvived if it passes.
// Mutants with the same test share one run.
func (r *runner) control(ctx context.Context, m mutant) (trial, error) {
	none := mutant{pkg: m.pkg, test: m.test}
	r.mu.Lock()
	if r.controls[none] == nil {
		r.controls[none] = sync.OnceValues(func() (trial, error) { return r.runUnchanged(ctx, none) })
	}
	run := r.controls[none]
	r.mu.Unlock()
	return run()
}

// runUnchanged runs the test of a mutant that has no name and no file. It uses the shared
// build with all switches off, unless another mutant has broken that build.
func (r *runner) runUnchanged(ctx context.Context, none mutant) (trial, error) {
	if c, ok := none.client(); ok {
		return c.try(ctx, r.shared.root, none)
	}
	t, err := none.runTest(ctx, r.shared)
	if errors.Is(err, errBuild) {
		return none.runTest(ctx, r.unchanged)
	}
	return t, err
}

// runMutated runs the mutant's test. It returns an error unless the test fails.
//
// A mutant that the shared build does not catch gets its own. Another mutant may have
// broken the shared one, or a child process may not have inherited the switch.
func (r *runner) runMutated(ctx context.Context, m mutant) (trial, error) {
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
	// A check that was not made lets the mutant survive, so it needs no report of its own.
	cmd.Env = append(cmd.Env, "DLM_TEST_UNCHECKED=")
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
