package main

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
)

func command(ctx context.Context, dir, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = dir
	return cmd
}

// output runs a command and returns its output without the final newline. The error
// includes what the command wrote to standard error.
func output(cmd *exec.Cmd) (string, error) {
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s, in %s: %w\n%s", strings.Join(cmd.Args, " "), cmd.Dir, err, strings.TrimSpace(stderr.String()))
	}
	return strings.TrimSuffix(string(out), "\n"), nil
}

// gitCommand turns off the conversion of line endings, which would change checksums.
func gitCommand(ctx context.Context, dir string, args ...string) *exec.Cmd {
	return command(ctx, dir, "git", append([]string{"-c", "core.autocrlf=false"}, args...)...)
}

func git(ctx context.Context, dir string, args ...string) (string, error) {
	return output(gitCommand(ctx, dir, args...))
}
