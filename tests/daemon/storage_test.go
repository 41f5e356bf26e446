package daemon_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/servers"
)

func (h *host) files(pattern string) []string {
	paths, err := filepath.Glob(filepath.Join(h.dir, pattern))
	must(h.t, err)
	return slices.DeleteFunc(paths, func(path string) bool { return strings.Contains(path, ".tmp/") })
}

// writeLog adds about this many MiB to the log, in large entries.
func (h *host) writeLog(mib int, after func()) {
	b := dial(h.t, nil, h.listen)
	reqs := make([]driver.Request, 64)
	for i := range reqs {
		reqs[i] = driver.Request{Key: fmt.Sprintf("%0500d", i), Owner: fmt.Sprintf("%0250d", i), TTL: time.Hour, Limit: 1}
	}
	for range 21 * mib {
		_, err := b.AcquireAll(h.t.Context(), reqs)
		must(h.t, err)
		after()
	}
}

// flipBit damages the byte at the offset that find returns, and returns the repair.
func flipBit(t *testing.T, path string, find func([]byte) int) (undo func()) {
	data, err := os.ReadFile(path)
	must(t, err)
	flipped := slices.Clone(data)
	flipped[find(data)] ^= 1
	must(t, os.WriteFile(path, flipped, 0o600))
	return func() { must(t, os.WriteFile(path, data, 0o600)) }
}

// The three faults share one log, which is costly to write.
func TestLargeLogAndDamagedFiles(t *testing.T) {
	t.Parallel()
	hosts := newHosts(t, 2)
	leader, joiner := hosts[0], hosts[1]
	leader.start(servers.DLMSlowCommits).ready()
	leader.writeLog(longtest.Pick(40, 400), func() {
		if files := len(leader.files("log/*.wal")); files > 5 {
			t.Fatalf("the log has %d files of 16 MiB", files)
		}
	})
	servers.Until(t, "the log is compacted", func() bool { return len(leader.files("log/*.wal")) <= 2 })

	leader.stop()
	for pattern, find := range map[string]func([]byte) int{
		"node.db":               func([]byte) int { return os.Getpagesize() + 64 }, // the latest transaction
		"log/wal-meta.db":       func([]byte) int { return 64 },
		"snapshots/*/meta.json": func(data []byte) int { return bytes.Index(data, []byte(leader.peer)) },
	} {
		undo := flipBit(t, leader.files(pattern)[0], find)
		spawn(t, nil, dlmPath, "serve", "--listen=127.0.0.1:0", "--data-dir", leader.dir).wait(69, "damaged", filepath.Base(pattern))
		undo()
	}

	leader.start(peersFlag(hosts...), servers.DLMSlowCommits)
	flipBit(t, leader.files("snapshots/*/state.bin")[0], func(data []byte) int { return len(data) / 2 })
	if locks := joiner.start(peersFlag(hosts...), servers.DLMSlowCommits).ready().metric("dlm_raft_locks"); locks != 64 {
		t.Errorf("the new node has %v locks", locks)
	}
	wantText(t, leader.stderr.String(), "writing a new one")
}

// A limit on the size of files fails the same writes as a full disk, and needs no mount.
func TestFirstStartOnAFullDisk(t *testing.T) {
	t.Parallel()
	for _, kib := range []int{0, 4, 8, 12, 16, 32, 1024} {
		t.Run(fmt.Sprint(kib, "KiB"), func(t *testing.T) {
			t.Parallel()
			h := newHost(t, "n1")
			spawn(t, nil, "bash", "-c", fmt.Sprintf(`ulimit -f %d; exec "$@"`, kib), "bash",
				dlmPath, "serve", "--listen=127.0.0.1:0", "--data-dir", h.dir).wait(69, "file too large")
			h.start().ready()
		})
	}
}
