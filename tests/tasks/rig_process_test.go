package tasks_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// process is a running program of a guide. It leads a session of its own.
type process struct {
	t    *testing.T
	cmd  *exec.Cmd
	log  string // the file with its standard output and error
	done chan struct{}
}

// start runs a program in a new directory, with env added to the environment. The end of
// the test kills it, and logs its output if the test has failed.
func start(t *testing.T, env []string, program string, args ...string) *process {
	t.Helper()
	cmd := exec.Command(program, args...)
	cmd.Dir = t.TempDir()
	cmd.Env = env
	return startCommand(t, cmd)
}

// startCommand is like start for a command that has its own directory or input.
func startCommand(t *testing.T, cmd *exec.Cmd) *process {
	t.Helper()
	p := &process{t: t, cmd: cmd, log: filepath.Join(t.TempDir(), "output"), done: make(chan struct{})}
	output, err := os.Create(p.log)
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()
	path := "PATH=" + filepath.Dir(dlmBinary) + ":" + os.Getenv("PATH")
	cmd.Env = append(append(os.Environ(), path), cmd.Env...)
	cmd.Stdout, cmd.Stderr = output, output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		defer close(p.done)
		_ = cmd.Wait() // the result is in cmd.ProcessState
	}()
	t.Cleanup(func() {
		p.kill()
		if t.Failed() {
			t.Logf("process %d, %v:\n%s", cmd.Process.Pid, cmd.Args, p.output())
		}
	})
	return p
}

// output returns all that the process has printed.
func (p *process) output() string {
	text, err := os.ReadFile(p.log)
	if err != nil {
		p.t.Error(err)
	}
	return string(text)
}

// awaitOutput waits until the process has printed the text.
func (p *process) awaitOutput(text string) {
	p.t.Helper()
	eventually(p.t, fmt.Sprintf("process %d prints %q", p.cmd.Process.Pid, text), func() bool {
		exited := p.exited()
		found := strings.Contains(p.output(), text)
		if exited && !found {
			p.t.Fatalf("process %d ended (%v) without printing %q", p.cmd.Process.Pid, p.cmd.ProcessState, text)
		}
		return found
	})
}

func (p *process) exited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// wait returns the exit code, or -1 if a signal ended the process.
func (p *process) wait() int {
	p.t.Helper()
	eventually(p.t, fmt.Sprintf("process %d exits", p.cmd.Process.Pid), p.exited)
	return p.cmd.ProcessState.ExitCode()
}

// signal sends a signal to the process alone.
func (p *process) signal(s syscall.Signal) {
	_ = p.cmd.Process.Signal(s) // fails only if it has exited
}

// pause stops the process and all its descendants, like a frozen host.
func (p *process) pause() { p.stopTree() }

// resume ends a pause.
func (p *process) resume() {
	for _, pid := range p.stopTree() {
		_ = syscall.Kill(pid, syscall.SIGCONT) // fails only if it has exited
	}
}

// kill ends the process and all its descendants at once, like a host that loses power.
func (p *process) kill() {
	for _, pid := range p.stopTree() {
		_ = syscall.Kill(pid, syscall.SIGKILL) // fails only if it has exited
	}
	<-p.done
}

// stopTree stops the process and its descendants, and returns their pids. It needs Linux,
// as the servers do.
func (p *process) stopTree() []int {
	if p.exited() {
		return nil
	}
	pids := []int{p.cmd.Process.Pid}
	for i := 0; i < len(pids); i++ {
		pids = append(pids, stopAndListChildren(pids[i])...)
	}
	return pids
}

// stopAndListChildren waits until all threads of a process have stopped, so that the list
// of its children is complete.
func stopAndListChildren(pid int) (children []int) {
	for running := true; running; {
		_ = syscall.Kill(pid, syscall.SIGSTOP) // fails only if it has exited
		running, children = false, nil
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid)) // the pattern is valid
		for _, thread := range threads {
			stat, err := os.ReadFile(thread + "/stat")
			if err != nil {
				continue // it has exited
			}
			// State D includes a parent in vfork, which cannot stop before its child has started.
			state := stat[strings.LastIndexByte(string(stat), ')')+2]
			running = running || state == 'R' || state == 'S'
			list, _ := os.ReadFile(thread + "/children") // empty if it has exited
			for field := range strings.FieldsSeq(string(list)) {
				var child int
				if _, err := fmt.Sscan(field, &child); err == nil {
					children = append(children, child)
				}
			}
		}
	}
	return children
}
