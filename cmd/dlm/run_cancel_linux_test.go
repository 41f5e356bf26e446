package main

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// savingTool logs each signal, and ends only when the file "saved" exists.
const savingTool = `trap 'echo signal >>log' TERM INT HUP
echo $$ >pid
echo ready >&2
exec 2>/dev/null
until [ -e saved ]; do sleep 0.1; done
echo saved >>log
`

// tool is a dlm whose shell command runs savingTool.
type tool struct {
	*process
	dir string
}

// startTool returns when the tool is ready for signals.
func startTool(t *testing.T, store string, args ...string) tool {
	t.Helper()
	p := tool{prepare(t, store, args...), t.TempDir()}
	p.Dir, p.Env = p.dir, append(p.Env, "SHELL=/bin/sh")
	p.create("tool", savingTool)
	p.start().says("ready")
	t.Cleanup(func() { p.create("saved", "") }) // nothing else ends a tool in a session of its own
	return p
}

func (p tool) create(name, text string) {
	if err := os.WriteFile(filepath.Join(p.dir, name), []byte(text), 0o600); err != nil {
		p.t.Fatal(err)
	}
}

func (p tool) read(name string) string {
	text, _ := os.ReadFile(filepath.Join(p.dir, name)) // empty until the tool has written it
	return string(text)
}

func (p tool) awaitSignal() {
	p.t.Helper()
	eventually(p.t, func() bool { return p.read("log") != "" })
}

func (p tool) runs() bool {
	pid, err := strconv.Atoi(strings.TrimSpace(p.read("pid")))
	return err != nil || syscall.Kill(pid, 0) == nil
}

// finishUndisturbed gives dlm time to stop the tool, and checks that it has not.
func (p tool) finishUndisturbed(store string) {
	p.t.Helper()
	time.Sleep(2 * time.Second) // leftover processes get SIGTERM after 1s
	if len(get(p.t, store, "k").Holders) != 1 {
		p.t.Error("the lock was released while the tool ran")
	}
	p.create("saved", "")
	eventually(p.t, func() bool { return !p.runs() })
	if log := p.read("log"); log != "signal\nsaved\n" {
		p.t.Errorf("the tool's log is %q, want one signal and its end", log)
	}
}

func TestCancelledToolFinishesUnderTheLock(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]string{
		"no shell":      "exec sh tool",
		"list":          "cd . && sh tool && true",
		"pipeline":      "sh tool | cat",
		"subshell":      "(sh tool; true); true",
		"nested shells": `bash -c 'sh -c "sh tool; true"; true'; true`,
		"own session":   "setsid sh tool; true",
	} {
		for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP} {
			if name == "own session" && sig == syscall.SIGINT {
				continue // a shell survives SIGINT until its child has ended
			}
			t.Run(name+"/"+sig.String(), func(t *testing.T) {
				t.Parallel()
				store := newStore(t)
				p := startTool(t, store, "run", "k", "-c", script)
				p.signal(sig)
				p.awaitSignal()
				p.finishUndisturbed(store)
				p.wait()
				if info := get(t, store, "k"); len(info.Holders) > 0 {
					t.Errorf("still held: %+v", info)
				}
			})
		}
	}
}

// Ctrl-C reaches the tool directly. In a script, the command shares dlm's process group.
func TestCancelledToolFinishesAtATerminal(t *testing.T) {
	t.Parallel()
	const run = `"$DLM" run k -- sh -c 'env --default-signal=INT sh tool & wait'`
	for name, line := range map[string]string{"alone": "exec " + run, "in a script": "trap : INT; " + run + "; true"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			store := newStore(t)
			p := tool{&process{t: t}, t.TempDir()}
			p.create("tool", savingTool)
			term := onTerminal(t, store, "sh", "-c", `cd "$0"; `+line, p.dir)
			term.await("ready")
			term.write(ctrlC)
			p.awaitSignal()
			p.finishUndisturbed(store)
			eventually(t, func() bool { return len(get(t, store, "k").Holders) == 0 })
		})
	}
}

// The tool never ends by itself here.
func TestCancelledToolIsStillStopped(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		flag string
		then func(*testing.T, string, tool)
		code int
	}{
		"the lock is lost": {"--ttl=9s", func(t *testing.T, store string, _ tool) { forceRelease(t, store, "k") }, exitLost},
		"--max-hold":       {"--max-hold=6s", func(*testing.T, string, tool) {}, exitMaxHold},
		"dlm is killed":    {"--ttl=30s", func(_ *testing.T, _ string, p tool) { p.signal(syscall.SIGKILL) }, -9},
		"no renewals": {"--ttl=9s", func(t *testing.T, _ string, p tool) {
			p.signal(syscall.SIGSTOP)
			eventually(t, func() bool { return !p.runs() })
			p.signal(syscall.SIGCONT)
		}, exitLost},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			store := newStore(t)
			p := startTool(t, store, "run", tt.flag, "--grace=3s", "k", "-c", "sh tool; true")
			p.signal(syscall.SIGTERM)
			p.awaitSignal()
			tt.then(t, store, p)
			p.expect(tt.code)
			eventually(t, func() bool { return !p.runs() })
		})
	}
}

func TestSecondSignalReachesTheCancelledTool(t *testing.T) {
	t.Parallel()
	p := startTool(t, newStore(t), "run", "k", "-c", "sh tool; true")
	p.signal(syscall.SIGTERM)
	p.awaitSignal()
	p.signal(syscall.SIGINT)
	eventually(t, func() bool { return p.read("log") == "signal\nsignal\n" })
	p.create("saved", "")
	p.expect(exitSignal + int(syscall.SIGTERM))
}

// A shell starts its background jobs with SIGINT ignored, so they cannot be waited for.
func TestCancelStopsBackgroundJobs(t *testing.T) {
	t.Parallel()
	p := startDLM(t, newStore(t), "run", "k", "sh", "-c", "(echo ready >&2; exec sleep 1000) & wait")
	p.says("ready")
	p.signal(syscall.SIGINT)
	p.says("left processes behind")
	p.wait()
}
