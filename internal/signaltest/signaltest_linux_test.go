package signaltest_test

import (
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm/internal/signaltest"
)

func TestMain(m *testing.M) {
	if len(os.Args) == 2 && os.Args[1] == "child-status" {
		signaltest.ResetForChildren()
		panic(syscall.Exec("/bin/cat", []string{"cat", "/proc/self/status"}, nil))
	}
	m.Run()
}

func TestChildrenIgnoreNothing(t *testing.T) {
	status, err := exec.CommandContext(t.Context(), "sh", "-c",
		`trap '' HUP INT QUIT TERM PIPE USR1 USR2 TSTP TTIN TTOU; exec "$0" child-status`, os.Args[0]).Output()
	match := regexp.MustCompile(`SigIgn:\t(\w+)`).FindSubmatch(status)
	if err != nil || match == nil {
		t.Fatalf("%v: %s", err, status)
	}
	// Signals from 32 on belong to the C library.
	if mask, err := strconv.ParseUint(string(match[1]), 16, 64); err != nil || mask&(1<<31-1) != 0 {
		t.Errorf("the child ignores the signals %s", match[1])
	}
}
