package proc

import (
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"
)

func TestReusedNumberIsAnotherProcess(t *testing.T) {
	self, found := Find(os.Getpid())
	if !found || !self.Running() {
		t.Fatal("this process does not run")
	}
	if earlier := (ID{Pid: self.Pid, start: self.start - 1}); earlier.Running() {
		t.Error("an earlier process with this number runs")
	}
}

func TestZombieHasEnded(t *testing.T) {
	cmd := exec.Command("sleep", "1000")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	id, found := Find(cmd.Process.Pid)
	if err := cmd.Process.Kill(); err != nil || !found {
		t.Fatalf("found: %v, error: %v", found, err)
	}
	for unix.Waitid(unix.P_PID, id.Pid, new(unix.Siginfo), unix.WEXITED|unix.WNOWAIT, nil) == unix.EINTR {
		continue
	}
	if id.Running() {
		t.Error("a zombie runs")
	}
}

func TestGroupsAreNotProcesses(t *testing.T) {
	for _, pid := range []int{0, -1} {
		if _, found := Find(pid); found {
			t.Errorf("found process %d", pid)
		}
	}
}
