//go:build compat

package compat_test

import (
	"encoding/json"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	key             = "billing/nightly report:ü" // needs escaping in every store
	exitHeld        = 75
	exitUnavailable = 69
)

// command is one version of dlm on one store.
type command struct{ binary, url string }

func (c command) exec(t *testing.T, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), c.binary, append([]string{"--backend", c.url}, args...)...)
	cmd.Stderr = t.Output()
	return cmd
}

// run checks the exit code and the output of a command.
func (c command) run(t *testing.T, code int, phrase string, args ...string) {
	t.Helper()
	cmd := c.exec(t, args...)
	cmd.Stderr = nil
	if out, err := cmd.CombinedOutput(); cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), phrase) {
		t.Fatalf("%s %q: %v, want exit code %d and %q in:\n%s", c.binary, args, err, code, phrase, out)
	}
}

// output returns the standard output of a command that must succeed.
func (c command) output(t *testing.T, args ...string) string {
	t.Helper()
	out, err := c.exec(t, args...).Output()
	if err != nil {
		t.Fatalf("%s %q: %v: %s", c.binary, args, err, out)
	}
	return strings.TrimSpace(string(out))
}

func (c command) expectHeld(t *testing.T) {
	t.Helper()
	c.run(t, exitHeld, "", "run", "--no-wait", key, "--", "true")
}

type keyInfo struct {
	Holders []struct {
		Token int64 `json:",string"`
	}
	Waiters []struct{}
}

func (c command) get(t *testing.T) (info keyInfo) {
	t.Helper()
	out, err := c.exec(t, "get", "--json", key).Output()
	if err == nil {
		err = json.Unmarshal(out, &info)
	}
	if err != nil {
		t.Fatalf("%s get: %v: %s", c.binary, err, out)
	}
	return info
}

// job is a `dlm run` that prints its token and holds the lock until finish.
type job struct {
	cmd     *exec.Cmd
	stdin   io.Closer
	granted chan int64 // delivers 0 if the job ended without the lock
}

func (c command) start(t *testing.T, flags ...string) *job {
	t.Helper()
	cmd := c.exec(t, slices.Concat([]string{"run"}, flags, []string{key, "--", "sh", "-c", "echo $DLM_TOKEN; exec cat"})...)
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // killed by the test's context, or finished
	j := &job{cmd: cmd, stdin: stdin, granted: make(chan int64, 1)}
	go func() {
		var token int64
		_, _ = fmt.Fscanln(stdout, &token)
		j.granted <- token
	}()
	return j
}

func (j *job) token(t *testing.T) int64 {
	t.Helper()
	select {
	case token := <-j.granted:
		return token
	case <-time.After(time.Minute):
		t.Fatalf("%s did not get the lock", j.cmd.Path)
		return 0
	}
}

func (j *job) expectWaiting(t *testing.T) {
	t.Helper()
	if len(j.granted) != 0 {
		t.Fatalf("%s stopped waiting while the lock was held (token %d)", j.cmd.Path, <-j.granted)
	}
}

func (j *job) finish(t *testing.T) {
	t.Helper()
	j.stdin.Close()
	if err := j.cmd.Wait(); err != nil {
		t.Fatalf("%s: %v", j.cmd.Path, err)
	}
}
