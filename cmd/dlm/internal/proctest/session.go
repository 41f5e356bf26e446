//go:build unix

package proctest

import (
	"os/exec"
	"syscall"
	"testing"
	"time"
)

// hangLimit ends a test that waits for a process in vain.
const hangLimit = time.Minute

// Start starts cmd in a session of its own, so that it has no terminal unless its
// attributes give it one. All processes of the session are killed when the test ends.
// If the test still runs after a minute, it fails and they are killed then, which ends
// every wait for their exit or output. The caller must call cmd.Wait.
func Start(t testing.TB, cmd *exec.Cmd) error {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = new(syscall.SysProcAttr)
	}
	cmd.SysProcAttr.Setsid = true
	dieWithTest(cmd.SysProcAttr)
	if err := cmd.Start(); err != nil {
		return err
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		select {
		case <-t.Context().Done():
		case <-time.After(hangLimit):
			t.Errorf("the test still runs %v after it started %q", hangLimit, cmd.Args)
		}
		killSession(cmd.Process.Pid)
	}()
	t.Cleanup(func() { <-ended })
	return nil
}
