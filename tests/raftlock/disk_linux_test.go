package raftlock_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// A limit on the file size stands in for a full disk: the kernel cuts one write
// to the log short and refuses the rest.
func TestFailedWriteAndDamagedLog(t *testing.T) {
	t.Parallel()
	const room = 64 << 10
	node := servers.StartDLMCluster(t, 1, servers.DLMConfig{Program: program, Args: []string{servers.DLMSlowCommits}})[0]
	if err := unix.Prlimit(node.Pid(), unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: room, Max: room}, nil); err != nil {
		t.Fatal(err)
	}
	granted := acquireUntilRefused(t, connect(t, node))
	wantExit(t, node, "file too large")

	node.Restart()
	connect(t, node).Extend(t.Context(), granted)
	for _, r := range granted {
		if r.Err != nil {
			t.Fatalf("an acknowledged grant was not stored: %v", r.Err)
		}
	}

	node.Kill()
	segments, _ := filepath.Glob(filepath.Join(node.DataDir(), "log", "*.wal"))
	if err := os.Truncate(segments[0], room/2); err != nil {
		t.Fatal(err)
	}
	node.Start()
	wantExit(t, node, "damaged data")
}

func acquireUntilRefused(t *testing.T, b driver.Backend) (granted []driver.Renewal) {
	for i := range 1000 {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		lease, err := b.Acquire(ctx, driver.Request{Key: fmt.Sprintf("%0500d", i), Owner: "o", TTL: time.Hour, Limit: 1})
		cancel()
		if err != nil {
			t.Logf("after %d grants: %v", i, err)
			break
		}
		granted = append(granted, driver.Renewal{Lease: lease})
	}
	if len(granted) == 0 || len(granted) == 1000 {
		t.Fatalf("%d of 1000 requests were granted", len(granted))
	}
	return granted
}

func wantExit(t *testing.T, node *servers.DLM, reason string) {
	t.Helper()
	if code, output := node.WaitExit(); code == 0 || !strings.Contains(output, reason) || strings.Contains(output, "panic") {
		t.Fatalf("exit code %d, want a failure that says %q:\n%s", code, reason, output)
	}
}
