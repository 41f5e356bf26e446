package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// clientTimeout ends a client's test that hangs.
const clientTimeout = 3 * time.Minute

// A client is a package in another language. Its mutants are planted in a copy of it.
type client struct {
	dir string // relative to the root of the repository
	// commands returns the commands that build a copy, and last the one that runs the
	// matching tests of a file. They run in the copy.
	commands func(ctx context.Context, root, file, test string) ([][]string, error)
	// In the output, failed finds the name of a test that failed, passed a test that passed,
	// and broken source that cannot be loaded.
	failed, passed, broken *regexp.Regexp
}

var clients = []client{
	{
		dir: "clients/python", commands: pythonCommands,
		failed: regexp.MustCompile(`(?m)^FAILED \S+?::(\w+)`),
		passed: regexp.MustCompile(`(?m)^PASSED `),
		broken: regexp.MustCompile(`error during collection`),
	},
	{
		dir: "clients/typescript", commands: typeScriptCommands,
		failed: regexp.MustCompile(`(?m)^ *not ok \d+ - (.*)`),
		passed: regexp.MustCompile(`(?m)^# pass [1-9]`),
		broken: regexp.MustCompile(`(?m)^not ok \d+ - .*\.test\.js$`),
	},
}

func pythonCommands(ctx context.Context, root, file, test string) ([][]string, error) {
	tools, err := exec.CommandContext(ctx, filepath.Join(root, "scripts/python-tools.sh")).Output()
	python := filepath.Join(strings.TrimSpace(string(tools)), "python")
	return [][]string{{python, "-m", "pytest", "-q", "-x", "-rfp", "--color=no", file, "-k", test}}, err
}

// typeScriptCommands compiles with esbuild, because tsc takes seconds. It does not build dist,
// so package.test.ts cannot catch a mutant.
func typeScriptCommands(_ context.Context, _, file, test string) ([][]string, error) {
	compiled := path.Join("build", strings.TrimSuffix(file, ".ts")+".js")
	return [][]string{
		{"node_modules/.bin/esbuild", "src/*.ts", "test/*.ts", "--outdir=build", "--format=cjs", "--target=es2022"},
		{"node", "--test", "--test-reporter=tap", "--test-name-pattern=" + test, compiled},
	}, nil
}

// client returns the client whose test must catch the mutant, or false for a Go test.
func (m mutant) client() (client, bool) {
	i := slices.IndexFunc(clients, func(c client) bool { return strings.HasPrefix(m.pkg, c.dir+"/") })
	if i < 0 {
		return client{}, false
	}
	return clients[i], true
}

// try is [runner.runMutated] for a mutant of the client.
func (c client) try(ctx context.Context, root string, m mutant) (trial, error) {
	dir, err := os.MkdirTemp("", "dlm-mutant-")
	if err != nil {
		return trial{}, err
	}
	defer os.RemoveAll(dir)
	if err := c.plant(root, dir, m); err != nil {
		return trial{}, err
	}
	commands, err := c.commands(ctx, root, strings.TrimPrefix(m.pkg, c.dir+"/"), m.test)
	if err != nil {
		return trial{}, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, clientTimeout, errTimeout)
	defer cancel()
	var t trial
	for i, args := range commands {
		cmd := exec.CommandContext(ctx, args[0], args[1:]...)
		cmd.Dir, cmd.WaitDelay = dir, time.Second
		out, err := cmd.CombinedOutput()
		t.output = string(out)
		if ctx.Err() != nil {
			return t, context.Cause(ctx)
		}
		_, exited := errors.AsType[*exec.ExitError](err)
		if err != nil && (!exited || i < len(commands)-1) {
			return t, fmt.Errorf("%w: %w", errBuild, err)
		}
	}
	return c.judge(t)
}

// plant copies the client into dir, with the mutant. It leaves out what tools have generated,
// and shares the installed packages.
func (c client) plant(root, dir string, m mutant) error {
	entries, err := os.ReadDir(filepath.Join(root, c.dir))
	if err != nil {
		return err
	}
	for _, entry := range entries {
		name := entry.Name()
		from, to := filepath.Join(root, c.dir, name), filepath.Join(dir, name)
		switch {
		case name == "build" || name == "dist" || strings.HasPrefix(name, "."):
		case name == "node_modules":
			err = os.Symlink(from, to)
		case entry.IsDir():
			err = os.CopyFS(to, os.DirFS(from))
		default:
			err = copyFile(from, to)
		}
		if err != nil {
			return err
		}
	}
	if m.file == "" {
		return nil // a control run
	}
	source, err := m.apply(root)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, strings.TrimPrefix(m.file, c.dir)), []byte(source), 0o600)
}

func copyFile(from, to string) error {
	content, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	return os.WriteFile(to, content, 0o600)
}

func (c client) judge(t trial) (trial, error) {
	failure := c.failed.FindStringSubmatch(t.output)
	switch {
	case c.broken.MatchString(t.output):
		return t, errBuild
	case failure != nil:
		t.caughtBy = failure[1]
		return t, nil
	case c.passed.MatchString(t.output):
		return t, errSurvived
	}
	return t, errNoTest
}
