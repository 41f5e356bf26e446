package proctest

import (
	"os"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// dieWithTest covers a test binary that exits without running its cleanups.
func dieWithTest(attr *syscall.SysProcAttr) { attr.Pdeathsig = syscall.SIGKILL }

// killSession kills all processes of a session, including those that they fork meanwhile.
func killSession(session int) {
	killed := map[int]bool{}
	for found := true; found; {
		found = false
		entries, _ := os.ReadDir("/proc")
		for _, entry := range entries {
			pid, err := strconv.Atoi(entry.Name())
			if err != nil || killed[pid] {
				continue
			}
			if id, err := unix.Getsid(pid); err == nil && id == session {
				_ = unix.Kill(pid, unix.SIGKILL) // it may have exited
				killed[pid], found = true, true
			}
		}
	}
}
