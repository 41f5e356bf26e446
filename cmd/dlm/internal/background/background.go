// Package background repeats the command line in a process that outlives its caller.
//
// Until the new process is ready, it stands in for the first: it has the same standard
// input, standard error and inherited files, gets its signals, and supplies its output and
// exit code. Then it closes all of those, so that no reader of a pipe waits for it.
package background

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/go-dlm/dlm/cmd/dlm/internal/interrupt"
)

// envStarter gives the new process the process id of the first.
const envStarter = "DLM_STARTED_BY"

// signalBase plus a signal's number is the status that a shell reports for a killed process.
const signalBase = 128

// Start runs this program with args in a session of its own. When that process has called
// [Process.Ready], Start copies its output to out and returns 0. If the process exits
// instead, Start returns its exit code. After an error or a signal, the process has ended.
func Start(args []string, out io.Writer) (code int, err error) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, interrupt.Heeded(interrupt.Signals()...)...)
	defer signal.Stop(signals)
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // a failed write must not kill this process

	cmd, output, err := spawn(args)
	if err != nil {
		return 0, fmt.Errorf("cannot start the background process: %w", err)
	}
	select {
	case sig := <-signals:
		stop(cmd, sig)
		return signalBase + int(sig.(syscall.Signal)), nil
	case text := <-output:
		if len(text) == 0 {
			return exitCode(cmd)
		}
		if _, err := out.Write(text); err != nil {
			stop(cmd, syscall.SIGTERM)
			return 0, fmt.Errorf("cannot write the output: %w", err)
		}
		return 0, nil
	}
}

// spawn starts the process. The channel receives its whole standard output.
func spawn(args []string) (*exec.Cmd, <-chan []byte, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, nil, err
	}
	cmd := exec.Command(program, args...)
	cmd.Env = append(os.Environ(), envStarter+"="+strconv.Itoa(os.Getpid()))
	cmd.Stdin, cmd.Stderr = os.Stdin, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	pipe, err := cmd.StdoutPipe()
	if err != nil {
		return nil, nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, nil, err
	}
	output := make(chan []byte, 1)
	go func() {
		text, _ := io.ReadAll(pipe) // fails only after Wait
		output <- text
	}()
	return cmd, output, nil
}

// stop signals the process and waits for its end.
func stop(cmd *exec.Cmd, sig os.Signal) {
	_ = cmd.Process.Signal(sig) // fails only if it has exited
	_ = cmd.Wait()              // the caller knows why it ends
}

// exitCode waits for a process that did not become ready.
func exitCode(cmd *exec.Cmd) (int, error) {
	if err := cmd.Wait(); cmd.ProcessState == nil || !cmd.ProcessState.Exited() {
		return 0, fmt.Errorf("the background process died: %w", err)
	}
	return cmd.ProcessState.ExitCode(), nil
}

// Process is this process, if [Start] has started it.
type Process struct{ starter int }

// Current returns nil unless [Start] has started this process.
func Current() *Process {
	starter, err := strconv.Atoi(os.Getenv(envStarter))
	if err != nil {
		return nil
	}
	return &Process{starter}
}

// Abandoned reports whether the caller of [Start] has ended.
func (p *Process) Abandoned() bool { return os.Getppid() != p.starter }

// Ready calls write, which must write to standard output. It then replaces all inherited
// files with the null device, and so lets [Start] return.
func (*Process) Ready(write func() error) error {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer null.Close()
	if err := write(); err != nil {
		return err
	}
	for _, fd := range append(inherited(), unix.Stdin, unix.Stderr, unix.Stdout) {
		err = errors.Join(err, unix.Dup2(int(null.Fd()), fd))
	}
	return err
}

// inherited returns the descriptors above standard error that came from the caller. Go
// opens all its own files with close-on-exec.
func inherited() []int {
	entries, _ := os.ReadDir("/dev/fd") // without it, only the standard streams are replaced
	var fds []int
	for _, entry := range entries {
		fd, err := strconv.Atoi(entry.Name())
		if err != nil || fd <= unix.Stderr {
			continue
		}
		if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err == nil && flags&unix.FD_CLOEXEC == 0 {
			fds = append(fds, fd)
		}
	}
	return fds
}
