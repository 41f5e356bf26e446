package main

import (
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/handle"
	"github.com/go-dlm/dlm/cmd/dlm/internal/keeper"
	"github.com/go-dlm/dlm/cmd/dlm/internal/proc"
)

// renewed is a lock on k that a background process keeps.
type renewed struct {
	handle string
	socket string
	keeper proc.ID
}

func acquireRenewed(t *testing.T, store string, flags ...string) renewed {
	t.Helper()
	code, out, msg := runDLM(t, store, append([]string{"acquire", "--renew", "k"}, flags...)...)
	if code != 0 || !isMessage(msg, "renewing it until dlm release") {
		t.Fatalf("exit code %d: %s", code, msg)
	}
	return adoptRenewed(t, out)
}

// adoptRenewed finds the background process of a handle, and kills it after the test.
func adoptRenewed(t *testing.T, text string) renewed {
	t.Helper()
	h, err := handle.Parse(text)
	if err != nil {
		t.Fatalf("%q: %v", text, err)
	}
	label, _, _ := strings.Cut(h.Locks[0].Value, "/")
	label = strings.TrimSuffix(label, "+item")
	pid, err := strconv.Atoi(label[strings.LastIndexByte(label, ':')+1:])
	if err != nil {
		t.Fatal(err)
	}
	id, _ := proc.Find(pid)
	r := renewed{text, h.Socket, id}
	t.Cleanup(func() {
		r.signal(syscall.SIGKILL)
		r.awaitEnd(t)
		keeper.Remove(h.Socket)
	})
	return r
}

func (r renewed) signal(sig syscall.Signal) {
	if r.keeper.Running() {
		_ = syscall.Kill(r.keeper.Pid, sig) // it may have just ended
	}
}

func (r renewed) awaitEnd(t *testing.T) {
	t.Helper()
	eventually(t, func() bool { return !r.keeper.Running() })
}

// startSleeper starts a process for --pid.
func startSleeper(t *testing.T) (pid string, kill func()) {
	t.Helper()
	cmd := exec.Command("sleep", "1000")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	kill = func() { _ = cmd.Process.Kill() } // it stays a zombie
	t.Cleanup(func() {
		kill()
		_ = cmd.Wait()
	})
	return strconv.Itoa(cmd.Process.Pid), kill
}

// With a TTL of an hour, only a release frees the key.
func TestRenewedLockEnds(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(t *testing.T, store string, r renewed, killOwner func()){
		"release":      func(t *testing.T, store string, r renewed, _ func()) { ok(t, store, "release", r.handle) },
		"process ends": func(_ *testing.T, _ string, _ renewed, killOwner func()) { killOwner() },
		"SIGTERM":      func(_ *testing.T, _ string, r renewed, _ func()) { r.signal(syscall.SIGTERM) },
		"forced release": func(t *testing.T, store string, r renewed, _ func()) {
			forceRelease(t, store, "k")
			startDLM(t, store, "check", r.handle).expect(exitLost)
		},
		"killed, then released": func(t *testing.T, store string, r renewed, _ func()) {
			r.signal(syscall.SIGKILL)
			r.awaitEnd(t)
			startDLM(t, store, "check", r.handle).expect(exitLost)
			ok(t, store, "release", r.handle)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			store := newStore(t)
			pid, kill := startSleeper(t)
			r := acquireRenewed(t, store, "--ttl=1h", "--pid", pid)
			ok(t, store, "check", r.handle)
			ok(t, store, "extend", r.handle)
			end(t, store, r, kill)
			r.awaitEnd(t)
			if info := get(t, store, "k"); len(info.Holders) > 0 || fileExists(filepath.Dir(r.socket)) {
				t.Errorf("the lock or its socket is left: %+v", info)
			}
			for _, args := range [][]string{{"check", r.handle}, {"check", r.handle, "--", "echo", "ran"}, {"release", r.handle}} {
				if code, out, msg := runDLM(t, store, args...); code != exitLost || out != "" || !isMessage(msg, "is not held") {
					t.Errorf("%s: exit code %d, output %q, messages %q", args[0], code, out, msg)
				}
			}
		})
	}
}

func TestRenewedLockHasALimit(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	acquireRenewed(t, store, "--ttl=1h", "--max-hold=1s").awaitEnd(t)
	code, out, msg := runDLM(t, store, "acquire", "-n", "--renew", "k")
	if code != 0 || !isMessage(msg, "for at most 6h") {
		t.Errorf("exit code %d: %s", code, msg)
	}
	adoptRenewed(t, out)
}

// CI runners wait for the end of every pipe that they gave to a step.
func TestRenewedLockHoldsNoFileOfItsCaller(t *testing.T) {
	t.Parallel()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	p := prepare(t, newStore(t), "acquire", "--renew", "k")
	p.ExtraFiles = []*os.File{w, w}
	p.start().expect(0)
	lock := adoptRenewed(t, p.stdout.String())
	w.Close()
	if _, err := io.ReadAll(r); err != nil || !lock.keeper.Running() {
		t.Errorf("the background process has ended; error %v", err)
	}
}

func TestRenewedLockIsNotTakenForNobody(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		sig  syscall.Signal // 0 ends the process of --pid
		code int
	}{"SIGTERM": {syscall.SIGTERM, 143}, "SIGKILL": {syscall.SIGKILL, -9}, "process ends": {0, exitNotAcquired}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			store := newStore(t)
			first := hold(t, store, "k")
			pid, kill := startSleeper(t)
			p := startDLM(t, store, "acquire", "--pid", pid, "k")
			p.says("waiting for")
			if tt.sig == 0 {
				kill()
			}
			p.signal(tt.sig)
			p.expect(tt.code) // returns when the background process has closed standard error
			if len(get(t, store, "k").Waiters) > 0 && !isMessage(p.stderr.String(), "may still grant") || p.stdout.Len() > 0 {
				t.Errorf("it still waits; output %q, messages %q", &p.stdout, &p.stderr)
			}
			first.let()
		})
	}
}

func TestRenewedLockIsReleasedIfHandleCannotBePrinted(t *testing.T) {
	t.Parallel()
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer full.Close()
	store := newStore(t)
	p := prepare(t, store, "acquire", "--renew", "k")
	p.Stdout = full
	p.start().expect(exitInternal)
	if info := get(t, store, "k"); len(info.Holders) > 0 {
		t.Errorf("still held: %+v", info)
	}
}

func TestAcquireItems(t *testing.T) {
	t.Parallel()
	for _, renew := range []string{"--renew=true", "--renew=false"} {
		t.Run(renew, func(t *testing.T) {
			t.Parallel()
			store := newStore(t)
			ok(t, store, "acquire", "--ttl=1h", "k/b")
			_, out, msg := runDLM(t, store, "acquire", renew, "--json", "--ttl=1h", "--any", "c,b,a", "--count", "2", "k")
			var got handleJSON
			if err := json.Unmarshal([]byte(out), &got); err != nil {
				t.Fatalf("%v: %s", err, msg)
			}
			if renew == "--renew=true" {
				adoptRenewed(t, got.Handle)
			}
			if !slices.Equal(got.Items, []string{"c", "a"}) || got.Key != "k/c" || got.Tokens[1] != get(t, store, "k/a").Holders[0].Token {
				t.Errorf("got %+v", got)
			}
			startDLM(t, store, "acquire", renew, "-n", "-E", "7", "--any", "a,b,c", "k").expect(7)
			if out := ok(t, store, "check", got.Handle); out != "c,a\n" {
				t.Errorf("check prints %q", out)
			}
			ok(t, store, "extend", got.Handle)
			ok(t, store, "release", got.Handle)
			ok(t, store, "acquire", "-n", "--any", "a,b,c", "--count", "2", "k")
		})
	}
}

func TestCheckOfPlainHandle(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	text := ok(t, store, "acquire", "--ttl=1h", "k")
	if _, err := dlm.ParseHandle(text); err != nil {
		t.Errorf("a program cannot use the handle: %v", err)
	}
	ok(t, store, "check", text)
	ok(t, store, "release", text)
	ok(t, store, "acquire", "k")
	startDLM(t, store, "check", text).expect(exitLost)
}

func TestHandleUsageErrors(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	plain, kept := ok(t, store, "acquire", "plain"), acquireRenewed(t, store).handle
	for _, tt := range []struct {
		want string
		args []string
	}{
		{"no such process", []string{"acquire", "--pid=0", "k"}},
		{"no such process", []string{"acquire", "--pid=-1", "k"}},
		{"no such process", []string{"acquire", "--pid=2147483647", "k"}},
		{"--max-hold is -1s", []string{"acquire", "--max-hold=-1", "k"}},
		{"--renew=false", []string{"acquire", "--renew=false", "--max-hold=1", "k"}},
		{"--count needs --any", []string{"acquire", "--count=2", "k"}},
		{"cannot be combined", []string{"acquire", "--any=a,b", "-s", "k"}},
		{"KEY is empty", []string{"acquire", "--renew", ""}},
		{"not a complete handle", []string{"check", ""}},
		{"not a complete handle", []string{"check", kept[:len(kept)/2]}},
		{"not a complete handle", []string{"check", "dlm2.e30"}},
		{"HANDLE -- COMMAND", []string{"check", kept, "true"}},
		{"HANDLE -- COMMAND", []string{"check", kept, "--"}},
		{"--renew", []string{"check", plain, "--", "true"}},
		{"--ttl does not apply", []string{"extend", "--ttl=1h", kept}},
	} {
		if code, out, msg := runDLM(t, store, tt.args...); code != exitUsage || out != "" || !isMessage(msg, tt.want) {
			t.Errorf("%q: exit code %d, output %q, messages %q", tt.args, code, out, msg)
		}
	}
}

func TestCheckRunsACommand(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	r := acquireRenewed(t, store, "--any=a")
	code, out, msg := runDLM(t, store, "check", r.handle, "--", "sh", "-c", "echo $DLM_KEY $DLM_ITEM $DLM_TOKEN; exit 3")
	if want := "k/a a " + get(t, store, "k/a").Holders[0].Token + "\n"; code != 3 || out != want || msg != "" {
		t.Errorf("exit code %d, output %q, want %q; messages %q", code, out, want, msg)
	}
	startDLM(t, store, "check", r.handle, "--", "no-such-command").expect(exitNotFound)
	startDLM(t, store, "check", r.handle, "--", binary(), "run", "k/a", "true").expect(exitNotAcquired)
	// No renewal has noticed this loss when the command ends.
	startDLM(t, store, "check", r.handle, "--", binary(), "release", "--force", "k/a").expect(exitLost)
}

// The tool ignores SIGTERM here.
func TestCheckStopsItsCommand(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(t *testing.T, store string, r renewed, p tool){
		"release":          func(t *testing.T, store string, r renewed, _ tool) { ok(t, store, "release", r.handle) },
		"keeper killed":    func(_ *testing.T, _ string, r renewed, _ tool) { r.signal(syscall.SIGKILL) },
		"keeper suspended": func(_ *testing.T, _ string, r renewed, _ tool) { r.signal(syscall.SIGSTOP) },
		"dlm check suspended": func(_ *testing.T, _ string, r renewed, p tool) {
			p.signal(syscall.SIGSTOP)
			r.signal(syscall.SIGTERM)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			store := newStore(t)
			r := acquireRenewed(t, store, "--ttl=12s")
			p := startTool(t, store, "check", r.handle, "--", "sh", "tool")
			next := queue(t, store, "k")
			fault(t, store, r, p)
			next.tree.Await("command")
			if p.runs() {
				t.Error("the next holder runs beside the command")
			}
			_ = p.Process.Signal(syscall.SIGCONT) // it may have ended
			p.expect(exitLost)
			next.let()
		})
	}
}

// A CI runner signals the step, and the job's process ends. Either may come alone.
func TestCheckLetsACancelledToolFinish(t *testing.T) {
	t.Parallel()
	for name, code := range map[string]int{"signalled": 143, "orphaned": exitLost} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			store := newStore(t)
			pid, kill := startSleeper(t)
			r := acquireRenewed(t, store, "--ttl=1h", "--pid", pid)
			p := startTool(t, store, "check", r.handle, "--", "sh", "-c", "sh tool; true")
			if name == "signalled" {
				p.signal(syscall.SIGTERM)
				p.awaitSignal()
			}
			kill()
			p.awaitSignal()
			p.finishUndisturbed(store)
			p.expect(code)
			r.awaitEnd(t)
		})
	}
}
