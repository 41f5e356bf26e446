package tasks_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/tests/servers"
)

// cronJob stands for the page's scripts. On a host with a gate, it waits for a line there.
const cronJob = `#!/bin/sh
echo started >>LEDGER
if [ -p "$HOME/gate" ]; then read line <"$HOME/gate"; fi
echo finished >>LEDGER
`

var (
	cronVariable = regexp.MustCompile(`^\w+=`)
	cronEntry    = regexp.MustCompile(`^(?:\S+ +){5}([^%]*)`) // cron ends the command at a percent sign
)

// cronFleet is a store and the hosts that have one crontab.
type cronFleet struct {
	t       *testing.T
	crontab string
	store   *servers.Redis
	ledger  string
}

// newCronFleet uses the page's crontab that has the flag, with the edits.
func newCronFleet(t *testing.T, flag string, edits ...string) *cronFleet {
	t.Helper()
	dir := t.TempDir()
	f := &cronFleet{t: t, store: servers.StartRedis(t, nil), ledger: filepath.Join(dir, "ledger")}
	job := filepath.Join(dir, "job")
	if err := os.WriteFile(job, []byte(strings.ReplaceAll(cronJob, "LEDGER", f.ledger)), 0o600); err != nil {
		t.Fatal(err)
	}
	crontab := strings.ReplaceAll(edit(t, block(t, "cron.md", "crontab", flag), edits...), "/usr/bin/dlm", dlmBinary)
	f.crontab = regexp.MustCompile(`/opt/\w+\.sh`).ReplaceAllString(crontab, "/bin/sh "+job)
	return f
}

// count returns how many runs have "started" or "finished".
func (f *cronFleet) count(event string) int {
	text, err := os.ReadFile(f.ledger)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		f.t.Fatal(err)
	}
	return strings.Count(string(text), event)
}

func (f *cronFleet) await(event string) {
	f.t.Helper()
	eventually(f.t, "the job has "+event, func() bool { return f.count(event) > 0 })
}

// isLocked reports whether the store has a record of the job's key.
func (f *cronFleet) isLocked() bool {
	const script = "redis.call('SELECT', 1); return redis.call('EXISTS', 'dlm:{nightly}', 'dlm:{backup}')"
	return f.store.MustDo("EVAL", script, "0") != int64(0)
}

// tickOthers fires the crontab on two further hosts at once, and waits for them.
func (f *cronFleet) tickOthers() []*process {
	runs := []*process{f.newHost().tick(), f.newHost().tick()}
	for _, run := range runs {
		run.wait()
	}
	return runs
}

func (f *cronFleet) expectRuns(started, finished int) {
	f.t.Helper()
	if s, e := f.count("started"), f.count("finished"); s != started || e != finished {
		f.t.Errorf("%d runs started and %d finished, want %d and %d", s, e, started, finished)
	}
}

// cronExpectNoMail checks that cron would have nothing to report.
func cronExpectNoMail(t *testing.T, runs ...*process) {
	t.Helper()
	for _, run := range runs {
		if code := run.wait(); code != 0 || run.output() != "" {
			t.Errorf("exit code %d, output %q", code, run.output())
		}
	}
}

// cronHost has a home directory and a network path of its own.
type cronHost struct {
	*cronFleet
	home string
	link *servers.Proxy
}

func (f *cronFleet) newHost() *cronHost {
	return &cronHost{f, f.t.TempDir(), servers.StartProxy(f.t, f.store.Addr())}
}

// tick runs the crontab's entry as cron does: with sh, and with few other variables than the crontab's.
func (h *cronHost) tick() *process {
	h.t.Helper()
	// With a home in TMPDIR, dlm leaves the account's real home alone, which all hosts would share.
	args := []string{"-i", "HOME=" + h.home, "TMPDIR=" + os.TempDir(), "SHELL=/bin/sh", "PATH=/usr/bin:/bin"}
	for line := range strings.Lines(strings.ReplaceAll(h.crontab, "locks.internal", h.link.Addr())) {
		line = strings.TrimSpace(line)
		if cronVariable.MatchString(line) {
			args = append(args, line)
		} else if entry := cronEntry.FindStringSubmatch(line); entry != nil {
			return start(h.t, nil, "env", append(args, "/bin/sh", "-c", entry[1])...)
		}
	}
	h.t.Fatalf("no entry in %q", h.crontab)
	return nil
}

// gateJob makes the job wait on this host until finish is called.
func (h *cronHost) gateJob() (finish func()) {
	h.t.Helper()
	path := filepath.Join(h.home, "gate")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		h.t.Fatal(err)
	}
	gate, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() { gate.Close() })
	return func() {
		if _, err := gate.WriteString("\n"); err != nil {
			h.t.Error(err)
		}
	}
}

// The page is unchanged. The job outlasts the default TTL of 30s, and so three renewals.
func TestCronLongJobRunsOnce(t *testing.T) {
	t.Parallel()
	for _, flag := range []string{"--min-hold", "--takeover"} {
		t.Run(flag, func(t *testing.T) {
			t.Parallel()
			f := newCronFleet(t, flag)
			first := f.newHost()
			finish := first.gateJob()
			runs := []*process{first.tick()}
			f.await("started")
			runs = append(runs, f.newHost().tick())
			time.Sleep(32 * time.Second)
			runs = append(runs, f.newHost().tick())
			finish()
			cronExpectNoMail(t, runs...)
			f.expectRuns(1, 1)
		})
	}
}

// Two hosts start together. A deploy then clears a cache in database 0, and two hosts are late.
func TestCronShortJobRunsOnce(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		flag     string
		edits    []string
		repeated bool
	}{
		"min-hold":               {flag: "--min-hold"},
		"takeover":               {flag: "--takeover"},
		"without the lock":       {"--min-hold", []string{"/usr/bin/dlm run -q -E 0 --min-hold 5m --max-hold 1h nightly -- ", ""}, true},
		"without --min-hold":     {"--min-hold", []string{"--min-hold 5m", "-n"}, true},
		"without its database":   {"--min-hold", []string{"internal/1", "internal/0"}, true},
		"without a shared store": {"--takeover", []string{"redis://locks.internal/1", "sqlite://"}, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newCronFleet(t, c.flag, c.edits...)
			runs := f.tickOthers()
			f.store.MustDo("FLUSHDB")
			runs = append(runs, f.tickOthers()...)
			if !c.repeated {
				cronExpectNoMail(t, runs...)
				f.expectRuns(1, 1)
			} else if n := f.count("finished"); n < 2 {
				t.Errorf("%d runs; the test does not notice the missing protection", n)
			}
		})
	}
}

// The first tick has a shorter hold, so that the test can wait for its end.
func TestCronNextTickRunsAgain(t *testing.T) {
	t.Parallel()
	for flag, page := range map[string]string{"--min-hold": "--min-hold 5m", "--takeover": "--takeover 1h"} {
		t.Run(flag, func(t *testing.T) {
			t.Parallel()
			f := newCronFleet(t, flag, page, flag+" 20s")
			cronExpectNoMail(t, f.newHost().tick())
			wait := start(t, []string{"DLM_BACKEND=redis://" + f.store.Addr() + "/1"}, "/bin/sh", "-c", "dlm run nightly true && dlm run backup true")
			if code := wait.wait(); code != 0 {
				t.Fatalf("waiting for the end of the hold: exit code %d", code)
			}
			f.crontab = edit(t, f.crontab, flag+" 20s", page)
			cronExpectNoMail(t, f.tickOthers()...)
			f.expectRuns(2, 2)
		})
	}
}

func TestCronWithoutBackendMailsOnce(t *testing.T) {
	t.Parallel()
	f := newCronFleet(t, "--min-hold", "DLM_BACKEND=redis://locks.internal/1\n", "")
	for range 2 {
		host := f.newHost()
		first := host.tick()
		first.wait()
		if want := edit(t, block(t, "cron.md", "text", "warning"), "/root", host.home); !strings.HasPrefix(first.output(), want) {
			t.Errorf("got %q, want %q", first.output(), want)
		}
		cronExpectNoMail(t, host.tick())
	}
	f.expectRuns(2, 2)
}

// cronReach starts a run, and returns when it is at a step.
func cronReach(h *cronHost, step string, finish func()) *process {
	h.t.Helper()
	switch step {
	case "connecting":
		h.link.Blackhole()
	case "granted": // the response is usually still on its way
		h.link.Delay(servers.Down, 150*time.Millisecond)
	}
	run := h.tick()
	switch step {
	case "connecting":
		eventually(h.t, "the host connects", func() bool { return h.link.Conns() > 0 || run.exited() })
	case "granted":
		eventually(h.t, "the store grants the lock", h.isLocked)
	case "running":
		h.await("started")
	case "finished": // the store does not know that yet
		h.await("started")
		h.link.Blackhole()
		finish()
		h.await("finished")
	}
	return run
}

// cronFail lets the first host of a tick fail at a step. It recovers when two others have had their turn.
func cronFail(f *cronFleet, step, fault string) {
	f.t.Helper()
	victim := f.newHost()
	finish := victim.gateJob()
	run := cronReach(victim, step, finish)
	switch fault {
	case "kill":
		run.kill()
		victim.link.Reset()
	case "pause":
		run.pause()
	case "cut":
		victim.link.Blackhole()
	}
	f.tickOthers()
	victim.link.Delay(servers.Down, 0)
	victim.link.Resume()
	run.resume()
	finish()
	run.wait()
}

func TestCronUnderFaults(t *testing.T) {
	t.Parallel()
	for _, step := range []string{"connecting", "granted", "running", "finished"} {
		for _, fault := range []string{"kill", "pause", "cut"} {
			t.Run(fmt.Sprintf("min-hold/%s/%s", step, fault), func(t *testing.T) {
				t.Parallel()
				f := newCronFleet(t, "--min-hold")
				cronFail(f, step, fault)
				switch {
				case step == "granted": // the host may fail before its job starts
					if n := f.count("started"); n > 1 {
						t.Errorf("%d runs started", n)
					}
				case step == "running" && fault == "kill":
					f.expectRuns(1, 0)
				default:
					f.expectRuns(1, 1)
				}
			})
			t.Run(fmt.Sprintf("takeover/%s/%s", step, fault), func(t *testing.T) {
				t.Parallel()
				f := newCronFleet(t, "--takeover", "DLM_BACKEND=", "DLM_TTL=9s\nDLM_BACKEND=")
				cronFail(f, step, fault)
				if f.count("finished") == 0 {
					t.Error("no run finished")
				}
			})
		}
	}
}

// Without takeover, the fault that TestCronUnderFaults survives leaves the job unfinished.
func TestCronNeedsTakeoverToFinish(t *testing.T) {
	t.Parallel()
	f := newCronFleet(t, "--takeover", "--takeover", "--min-hold")
	cronFail(f, "running", "kill")
	f.expectRuns(1, 0)
}

func TestCronDuringOutage(t *testing.T) {
	t.Parallel()
	for flag, wantCode := range map[string]int{"--min-hold": 69, "--takeover": 0} {
		t.Run(flag, func(t *testing.T) {
			t.Parallel()
			f := newCronFleet(t, flag)
			hosts := []*cronHost{f.newHost(), f.newHost()}
			var runs []*process
			for _, host := range hosts {
				host.link.Refuse()
				runs = append(runs, host.tick())
			}
			for i, host := range hosts {
				runs[i].awaitOutput("dlm: ")
				host.link.Resume()
			}
			for _, run := range runs {
				if code := run.wait(); code != wantCode {
					t.Errorf("exit code %d, want %d", code, wantCode)
				}
			}
			if wantCode == 0 {
				f.expectRuns(1, 1)
			} else {
				f.expectRuns(0, 0)
			}
		})
	}
}
