package servers

import (
	"os"
	"os/exec"
	"strconv"
	"testing"
)

func TestPortIsReservedAcrossProcesses(t *testing.T) {
	const variable = "SERVERS_RESERVED_PORT"
	if port, err := strconv.Atoi(os.Getenv(variable)); err == nil {
		if reservePort(port) {
			t.Errorf("reserved the parent's port %d", port)
		}
		return
	}
	port := PortRange(t, 1)
	defer givePort(port)
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), variable+"="+strconv.Itoa(port))
	if out, err := child.CombinedOutput(); err != nil {
		t.Errorf("%v:\n%s", err, out)
	}
}
