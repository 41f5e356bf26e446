package main

import (
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/verify"
)

func fileText(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

func TestVerifyOnDefaultStore(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	report, history := filepath.Join(dir, "report.html"), filepath.Join(dir, "history.jsonl")
	p := prepare(t, "", "verify", "--connect-timeout=1m", "--duration=1", "--rate=40", "--report", report, "--history", history)
	p.Env = environ("HOME=" + dir)
	p.start().expect(0)
	if out := p.stdout.String(); !strings.Contains(out, "PASS: sqlite at "+dir) || out != ok(t, "", "verify", "--check", history) {
		t.Errorf("want a pass, and the same verdict from the saved history:\n%s", out)
	}
	if page := fileText(t, report); !strings.Contains(page, ">semaphore</text>") || !strings.Contains(page, ">group/shards/3</text>") {
		t.Errorf("the report has no timeline:\n%s", page)
	}
	var verdict verdictJSON
	err := json.Unmarshal([]byte(ok(t, "", "verify", "--json", "--check", history)), &verdict)
	if err != nil || verdict.Verdict != verify.Pass || verdict.Duration < 1000 || verdict.Grants == 0 {
		t.Errorf("--json: %+v, %v", verdict, err)
	}

	lines := strings.SplitAfter(fileText(t, history), "\n")
	if err := os.WriteFile(history, []byte(strings.Join(lines[:10], "")), 0o600); err != nil {
		t.Fatal(err)
	}
	if code, out, _ := call(t.Context(), nil, "verify", "--check", history); code != exitInconclusive {
		t.Errorf("a truncated history gives exit code %d:\n%s", code, out)
	}
}

func TestVerifyInterrupted(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	ok(t, store, "acquire", "--ttl=1h", "app/own")
	p := prepare(t, store, "verify", "--connect-timeout=1m", "--duration=1h", "--prefix=app/")
	p.start().says("of 1h0m0s: ")
	eventually(t, func() bool { return regexp.MustCompile(`\napp/\w{10}/`).MatchString(ok(t, store, "ls")) })
	if err := syscall.Kill(-p.Process.Pid, syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	p.expect(exitSignal + int(syscall.SIGTERM))
	if out := p.stdout.String(); !strings.Contains(out, "mutual exclusion  pass") {
		t.Errorf("no verdict:\n%s", out)
	}
	if rows := fields(ok(t, store, "ls")); len(rows) != 2 || rows[1][0] != "app/own" {
		t.Errorf("want only the application's lock, got %q", rows)
	}
}

func TestVerifyReportsForcedRelease(t *testing.T) {
	t.Parallel()
	store, dir := newStore(t), t.TempDir()
	p := prepare(t, store, "verify", "--connect-timeout=1m", "--duration=1h", "--ttl=5m")
	p.Env = append(p.Env, "TMPDIR="+dir)
	start := time.Now()
	p.start().says("verifying")
	var key string
	eventually(t, func() bool {
		key = regexp.MustCompile(`\S+/long-1`).FindString(ok(t, store, "ls"))
		return key != "" && len(get(t, store, key).Waiters) == 2
	})
	ok(t, store, "release", "--force", key)
	// Reports come every 5s. Skip the buffered ones, and give the successor a whole
	// interval to record its grant.
	for range int(time.Since(start)/(5*time.Second)) + 2 {
		p.says("grants")
	}
	p.signal(syscall.SIGTERM)
	p.expect(exitViolation)
	saved := regexp.MustCompile(`\S+\.jsonl`).FindString(p.stderr.String())
	if code, out, msg := call(t.Context(), nil, "verify", "--check", saved); code != exitViolation || !strings.Contains(out, "long-1: granted to") {
		t.Errorf("the saved history gives exit code %d:\n%s%s", code, out, msg)
	}
}

func TestVerifyFailsBeforeTheRun(t *testing.T) {
	t.Parallel()
	silent, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "old"), []byte("keep"), 0o600); err != nil {
		t.Fatal(err)
	}
	env := map[string]string{"DLM_BACKEND": "redis://:s3cret@" + silent.Addr().String()}
	for _, tc := range []struct {
		args string
		code int
		want string
	}{
		{"--connect-timeout=50ms --report=DIR/old --history=DIR/new", exitStore, "--connect-timeout"},
		{"--report=DIR/missing/r.html", exitCannotWrite, "no such file"},
		{"--history=DIR", exitCannotWrite, "is a directory"},
		{"--report=DIR/new --history=DIR/./new", exitUsage, "overwrite"},
		{"--report=DIR/old --check=DIR/old", exitUsage, "overwrite"},
		{"--check=DIR/old", exitUsage, "line 1"},
		{"--check=", exitUsage, "--check is empty"},
		{"--check=DIR/old --rate=5", exitUsage, "--rate cannot"},
		{"--duration=0", exitUsage, "--duration is"},
		{"--ttl=1ms", exitUsage, "--ttl is"},
		{"--clients=1", exitUsage, "--clients is"},
		{"--rate=NaN", exitUsage, "--rate is"},
		{"--rate=1000 --duration=1h", exitUsage, "lower one"},
		{"--prefix=\xff", exitUsage, "UTF-8"},
	} {
		code, out, msg := call(t.Context(), env, strings.Fields("verify "+strings.ReplaceAll(tc.args, "DIR", dir))...)
		if code != tc.code || out != "" || !isMessage(msg, tc.want) || strings.Contains(msg, "s3cret") {
			t.Errorf("%s: exit code %d, want %d and %q: %s%s", tc.args, code, tc.code, tc.want, out, msg)
		}
	}
	if files, _ := os.ReadDir(dir); len(files) != 1 || fileText(t, filepath.Join(dir, "old")) != "keep" {
		t.Errorf("the output files changed: %v", files)
	}
}
