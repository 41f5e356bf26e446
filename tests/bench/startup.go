package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"

	"github.com/go-dlm/dlm/tests/servers"
)

const startupCommand = "startup"

// measureStartup prints the CPU time of "dlm run k -- true" with all defaults, for each of
// several builds. The builds take turns, and each has a home directory of its own.
func measureStartup(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	flags := flag.NewFlagSet("bench startup PROGRAM...", flag.ContinueOnError)
	flags.SetOutput(stderr)
	runs := flags.Int("runs", 50, "runs of each program")
	if err := flags.Parse(args); errors.Is(err, flag.ErrHelp) {
		return err
	} else if err != nil || flags.NArg() == 0 || *runs < 1 {
		fmt.Fprintln(stderr, "bench: startup needs the path of at least one dlm command, and at least one run")
		return errUsage
	}
	homes, err := os.MkdirTemp("", "dlm-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(homes)

	programs := flags.Args()
	times := make([][]time.Duration, len(programs))
	for run := range 1 + *runs {
		for i, program := range programs {
			took, err := runTrue(ctx, program, filepath.Join(homes, strconv.Itoa(i)))
			if err != nil {
				return err
			}
			if run > 0 { // the first creates the store and the journal
				times[i] = append(times[i], took)
			}
		}
	}
	var lines [][]string
	for i, program := range programs {
		p50 := percentile(times[i], 0.5)
		lines = append(lines, []string{program, show(p50), show(p50 / percentile(times[0], 0.5))})
	}
	writeTable(stdout, []string{"program", "CPU time p50, µs", "times the first"}, lines)
	return nil
}

// runTrue returns the CPU time of one run, including that of its child processes.
func runTrue(ctx context.Context, program, home string) (time.Duration, error) {
	if err := os.MkdirAll(home, 0o700); err != nil {
		return 0, err
	}
	cmd := exec.CommandContext(ctx, program, "run", "k", "--", "true")
	cmd.Env = servers.ChildEnv(home)
	if output, err := cmd.CombinedOutput(); err != nil {
		return 0, fmt.Errorf("%s: %w: %s", program, err, output)
	}
	return cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(), nil
}
