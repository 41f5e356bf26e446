package verify

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"
)

func TestPauseReachesAClientsChildren(t *testing.T) {
	p, err := startProcess(exec.Command("sh", "-c", "sleep 600 & echo $!; wait"), assignment{})
	must(t, err)
	defer func() {
		must(t, syscall.Kill(-p.cmd.Process.Pid, syscall.SIGKILL))
		_ = p.cmd.Wait() // it was killed
	}()
	var child int
	_, err = fmt.Fscan(p.events, &child)
	must(t, err)
	for _, sig := range []os.Signal{pauseSignal, resumeSignal} {
		must(t, p.signal(sig))
		for end := time.Now().Add(30 * time.Second); ; time.Sleep(time.Millisecond) {
			stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", child))
			must(t, err)
			if stopped := bytes.Contains(stat, []byte(") T ")); stopped == (sig == pauseSignal) {
				break
			}
			if time.Now().After(end) {
				t.Fatalf("the child did not get the signal %q: %s", sig, stat)
			}
		}
	}
}
