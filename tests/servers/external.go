package servers

import (
	"context"
	"os"
	"os/exec"
)

// ChildCommand is [exec.CommandContext] for a program that must die with the test process.
func ChildCommand(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.SysProcAttr = childAttributes(nil)
	return cmd
}

// ChildEnv returns an environment without the user's settings, and with a temporary home
// directory. dlm leaves the account's own home alone only if HOME is below its TMPDIR.
func ChildEnv(home string, extra ...string) []string {
	return append([]string{"PATH=" + os.Getenv("PATH"), "HOME=" + home, "TMPDIR=" + os.TempDir()}, extra...)
}

// PortRange returns the first of n consecutive free loopback ports, which no
// other test server will use.
func PortRange(tb TB, n int) int {
	for {
		first, err := takePort()
		if err != nil {
			tb.Fatalf("%v", err)
		}
		if takeRange(first+1, first+n) {
			return first
		}
	}
}

func takeRange(from, to int) bool {
	for port := from; port < to; port++ {
		if !reservePort(port) {
			return false
		}
	}
	return true
}
