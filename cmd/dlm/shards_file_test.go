package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

func writeShardFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// A member follows its file, and dlm ls shows the names and the shard that fails.
func TestShardFile(t *testing.T) {
	t.Parallel()
	store, path := newStore(t), filepath.Join(t.TempDir(), "tenants")
	writeShardFile(t, path, "\ufeff# tenants\r\n acme ltd\u00a0\r\n\r\neu/members\r\neu/members")
	const script = `[ "$DLM_SHARD" != bad ] || exit 3; echo "began $DLM_SHARD." >&2; exec sleep 1000`
	p := startDLM(t, store, "run", "--shard-file", path, "--max-failures=-1", "g", "sh", "-c", script)
	shows := func(want string, args ...string) {
		t.Helper()
		eventually(t, func() bool { return strings.Contains(strings.Join(strings.Fields(ok(t, store, args...)), " "), want) })
	}
	shows(`active 2/2 "acme ltd",eu/members`, "ls")
	p.says("began acme ltd.")
	writeShardFile(t, path, "bad\nacme ltd\n")
	shows("failing 1/2 bad", "ls")
	shows(`"shard_name":"bad"`, "ls", "--json")
	shows(`"failing":true`, "ls", "--json")
	p.signal(syscall.SIGTERM)
	p.expect(0)
	if log := p.stderr.String(); strings.Count(log, "began acme ltd.") != 1 || !strings.Contains(log, "shard bad exited with 3") {
		t.Errorf("want one start of the shard that stays, and the failures:\n%s", log)
	}
}

// A file that is missing, invalid or briefly empty stops no shard.
func TestShardFileKeepsTheLastList(t *testing.T) {
	path := filepath.Join(t.TempDir(), "tenants")
	writeShardFile(t, path, "a\n")
	inVirtualTime(t, func(t *testing.T, h *virtualHost) {
		h.run("--shard-file " + path)
		h.sleepUntil(time.Minute + 500*ms)
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
		for _, text := range []string{"", "\xff\xfeb\x00", "b\tc", strings.Repeat("b", 600), ""} {
			h.sleepUntil(h.elapsed() + 10*sec)
			writeShardFile(t, path, text)
		}
		h.sleepUntil(h.elapsed() + 10*sec)
		if events := h.commandLog(); len(events) != 1 {
			t.Errorf("the log is %v, want one start", events)
		}
		h.sleepUntil(h.elapsed() + 2*sec)
		if events := h.commandLog(); len(events) != 2 || events[1].what != "SIGTERM" {
			t.Errorf("the file has stayed empty, and the log is %v", events)
		}
		h.signal(syscall.SIGTERM)
		<-h.code
		for _, want := range []string{"no such file", "is empty", "not UTF-8", "line 1 has a tab", "has 609 bytes"} {
			if !strings.Contains(h.stderr.String(), want) {
				t.Errorf("no warning says %q:\n%s", want, &h.stderr)
			}
		}
	})
}

func TestShardFlagRefusals(t *testing.T) {
	for flags, want := range map[string]string{
		"--shard-file /missing":          "no such file",
		"--shard-file /":                 "is a directory",
		"--shard-file=":                  "--shard-file is empty",
		"--shard-file x --shards 2":      "cannot be combined",
		"--shard-file x --any a":         "cannot be combined",
		"--shards 2 --max-failures 0":    "must be at least 1",
		"--takeover 1h --max-failures 3": "needs --shards",
	} {
		inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
			h.run(flags)
			h.expect(64, want, logEntry{"dlm exits", 0})
		})
	}
}
