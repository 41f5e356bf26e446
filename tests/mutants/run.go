package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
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
}

// try runs the mutant's test. It returns an error unless the test fails.
//
// The race detector is off: a mutant must be caught by an assertion. So are compiler
// optimisations, because compiling takes most of the time.
func (m mutant) try(ctx context.Context, root string) (trial, error) {
	dir, err := os.MkdirTemp("", "dlm-mutant-")
	if err != nil {
		return trial{}, err
	}
	defer os.RemoveAll(dir)
	overlay, err := m.writeOverlay(root, dir)
	if err != nil {
		return trial{}, err
	}
	cmd := exec.CommandContext(ctx, "go", "test", "-json", "-vet=off", "-count=1", "-failfast", "-parallel=16", "-timeout=3m",
		"-gcflags=github.com/go-dlm/dlm/...=-N -l -dwarf=false", "-run", m.test, m.pkg)
	cmd.Dir = root
	cmd.Env = append(os.Environ(), "GOFLAGS="+os.Getenv("GOFLAGS")+" -overlay="+overlay, "DLM_TEST_REQUIRE=all")
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	out, err := cmd.CombinedOutput()
	if ctx.Err() != nil {
		return trial{}, ctx.Err()
	}
	if _, exited := errors.AsType[*exec.ExitError](err); err != nil && !exited {
		return trial{}, err
	}
	return judge(out)
}

// judge reads the output of go test -json.
func judge(out []byte) (trial, error) {
	var (
		t                        trial
		text                     strings.Builder
		passed, failed, badBuild bool
	)
	for line := range bytes.Lines(out) {
		var event struct{ Action, Test, Output string }
		if json.Unmarshal(line, &event) != nil {
			text.Write(line)
			continue
		}
		text.WriteString(event.Output)
		switch event.Action {
		case "build-fail":
			badBuild = true
		case "pass":
			passed = passed || event.Test != ""
		case "fail":
			failed = true
			if t.caughtBy == "" {
				t.caughtBy = event.Test
			}
		}
	}
	t.output = text.String()
	switch {
	case badBuild:
		return t, errBuild
	case strings.Contains(t.output, "panic: test timed out"):
		return t, errTimeout
	case strings.Contains(t.output, "therefore this is not skipped"):
		return t, fmt.Errorf("%w: a server is missing", errNoTest)
	case t.caughtBy != "":
		return t, nil
	case failed:
		return t, errNoResult
	case passed:
		return t, errSurvived
	}
	return t, errNoTest
}
