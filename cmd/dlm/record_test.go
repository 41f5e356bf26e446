package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/history"
)

// home is a user with the default store and journal.
type home struct {
	t   *testing.T
	dir string
}

func newHome(t *testing.T) home {
	t.Helper()
	h := home{t, t.TempDir()}
	h.ok("doctor", "--connect-timeout=1m") // creates the journal, which takes long on a busy disk
	return h
}

func (h home) journal() string { return h.dir + "/.local/state/dlm/locks.db.history" }

func (h home) start(args ...string) *process {
	h.t.Helper()
	p := prepare(h.t, "", args...)
	p.Env = environ("HOME="+h.dir, "DLM_JOURNAL=")
	return p.start()
}

// call runs dlm as a process. Inside the test's process, its SQLite calls would compete with
// those of all parallel tests, and could miss the one second that dlm waits for the journal.
func (h home) call(args ...string) (code int, stdout, stderr string) {
	h.t.Helper()
	p := h.start(args...)
	code = p.wait()
	return code, p.stdout.String(), p.stderr.String()
}

func (h home) ok(args ...string) string {
	h.t.Helper()
	code, out, msg := h.call(args...)
	if code != 0 {
		h.t.Fatalf("dlm %v: exit code %d: %s", args, code, msg)
	}
	return out
}

func (h home) holds(args ...string) []holdJSON {
	h.t.Helper()
	var result historyJSON
	env := map[string]string{"HOME": h.dir, "DLM_JOURNAL": ""}
	code, out, msg := call(h.t.Context(), env, append([]string{"history", "--json", "--connect-timeout=1m"}, args...)...)
	if err := json.Unmarshal([]byte(out), &result); code != 0 || err != nil {
		h.t.Fatalf("dlm history %v: exit code %d, %v: %s", args, code, err, msg)
	}
	return result.Holds
}

// ends summarizes the holds of a key, latest first.
func (h home) ends(args ...string) string {
	h.t.Helper()
	var list []string
	for _, hold := range h.holds(args...) {
		text := string(hold.Outcome)
		if hold.Presumed {
			text += "?"
		}
		if hold.ExitStatus != nil {
			text += " " + strconv.Itoa(*hold.ExitStatus)
		}
		list = append(list, text)
	}
	return strings.Join(list, ", ")
}

func (h home) want(ends string, args ...string) {
	h.t.Helper()
	if got := h.ends(args...); got != ends {
		h.t.Errorf("%v: got %q, want %q:\n%s", args, got, ends, h.ok("history"))
	}
}

func (h home) await(ends string, args ...string) {
	h.t.Helper()
	eventually(h.t, func() bool { return h.ends(args...) == ends })
}

// hold returns when a dlm run holds the key k, and the journal shows it.
func (h home) hold(flags ...string) *process {
	h.t.Helper()
	p := h.start(append(append([]string{"run"}, flags...), "k", "sh", "-c", "echo ready >&2; exec sleep 1000")...)
	p.says("ready")
	h.await("held", "k")
	return p
}

func TestHistoryOfRuns(t *testing.T) {
	t.Parallel()
	h := newHome(t)
	for key, c := range map[string]struct {
		flags, command []string
		code           int
		mode           string
	}{
		"success":   {[]string{"--label=nightly"}, []string{"true"}, 0, "exclusive"},
		"failure":   {[]string{"--slots=2"}, []string{"sh", "-c", "exit 3"}, 3, "permit"},
		"signal":    {[]string{"--shared"}, []string{"sh", "-c", "kill -KILL $$"}, 137, "shared"},
		"not-found": {nil, []string{"/no/such/command"}, 127, "exclusive"},
		"max-hold":  {[]string{"--max-hold=100ms"}, []string{"sleep", "1000"}, 124, "exclusive"},
	} {
		p := h.start(append(append([]string{"run", key}, c.flags...), c.command...)...)
		p.expect(c.code)
		h.want(fmt.Sprint("released ", c.code), key, "--since=1h")
		for _, hold := range h.holds(key) {
			if hold.Mode != c.mode || hold.TTL != 30_000 || !strings.HasSuffix(hold.Label, fmt.Sprint(":", p.Process.Pid)) {
				t.Errorf("%s: %+v", key, hold)
			}
			h.want(fmt.Sprint("released ", c.code), key, "--at", hold.Start.Format("15:04"))
		}
	}
	h.want("released 0", "--holder=NIGHTLY")
	h.want("released 3", "--prefix=fail")
	h.want("", "--lost")
}

func TestHistoryOfMinHold(t *testing.T) {
	t.Parallel()
	h := newHome(t)
	for key, c := range map[string]struct{ ttl, want string }{
		"extended": {"30s", "held 3"},
		"replaced": {"2h", "held, released 3"}, // a second lease replaces the longer one
	} {
		h.start("run", "--min-hold=1h", "--ttl", c.ttl, key, "-c", "exit 3").expect(3)
		h.start("run", "--min-hold=1h", key, "true").expect(75)
		h.want(c.want, key)
		if last := h.holds(key)[0]; !last.Planned || time.Until(last.Expires).Round(10*time.Minute) != time.Hour {
			t.Errorf("%s: %+v", key, last)
		}
		h.ok("release", "--force", key)
		if last := h.holds(key)[0]; last.Outcome != history.Forced || time.Until(last.End) > 0 {
			t.Errorf("%s after a forced release: %+v", key, last)
		}
	}
}

func TestPlannedExpiryIsNoLoss(t *testing.T) {
	t.Parallel()
	h := newHome(t)
	h.start("run", "--min-hold=2s", "k", "true").expect(0)
	eventually(t, func() bool { return h.holds("k")[0].Outcome != history.Held })
	if out := h.ok("history", "k"); strings.Contains(out, "presumed") {
		t.Errorf("got:\n%s", out)
	}
	h.want("", "--lost")
}

func TestHistoryOfKilledRun(t *testing.T) {
	t.Parallel()
	h := newHome(t)
	p := h.hold("--ttl=3s")
	p.signal(syscall.SIGKILL)
	p.expect(-9)
	h.await("expired?", "k", "--lost")
}

func TestHistoryOfForcedRun(t *testing.T) {
	t.Parallel()
	h := newHome(t)
	p := h.hold("--ttl=1h")
	h.ok("release", "--force", "k")
	p.signal(syscall.SIGTERM) // the release finds the loss sooner than a renewal
	p.expect(79)
	h.want("forced 79", "k", "--lost")
	name := strconv.Itoa(os.Getuid())
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	if host, _ := os.Hostname(); !strings.Contains(h.ok("history", "k"), "forced by "+name+"@"+host) {
		t.Errorf("the forcer is missing:\n%s", h.ok("history", "k"))
	}
}

func TestHistoryOfHandles(t *testing.T) {
	t.Parallel()
	h := newHome(t)
	released := h.ok("acquire", "--ttl=1h", "released")
	h.want("held", "released")
	h.ok("release", released)
	h.want("released", "released")
	if code, _, _ := h.call("release", released); code != 79 {
		t.Errorf("second release: exit code %d", code)
	}
	h.want("released", "released")

	h.ok("extend", "--ttl=2h", h.ok("acquire", "--ttl=1h", "extended"))
	if hold := h.holds("extended")[0]; hold.Outcome != history.Held || time.Until(hold.Expires).Round(time.Hour) != 2*time.Hour {
		t.Errorf("after an extension: %+v", hold)
	}

	expired := h.detach("expired", 2*time.Second)
	h.await("expired?", "expired")
	if code, _, _ := h.call("extend", expired); code != 79 || !strings.HasPrefix(h.ends("expired"), "expired") {
		t.Errorf("late extension: exit code %d:\n%s", code, h.ok("history"))
	}
}

// detach is dlm acquire without its limit on the wait for the journal, which is short for a short TTL.
func (h home) detach(key string, ttl time.Duration) string {
	h.t.Helper()
	ctx := h.t.Context()
	recorder, err := history.Open(h.journal(), nil)
	if err != nil {
		h.t.Fatal(err)
	}
	m, err := dlmurl.Open(ctx, strings.TrimSuffix(h.journal(), journalSuffix), &dlm.LockConfig{Observer: recorder})
	if err != nil {
		h.t.Fatal(err)
	}
	lock, err := m.Acquire(ctx, key, ttl, nil)
	if err != nil {
		h.t.Fatal(err)
	}
	handle, err := m.Detach(ctx, lock)
	if err := errors.Join(err, m.Close(ctx), recorder.Close(ctx)); err != nil {
		h.t.Fatal(err)
	}
	return handle.String()
}

func TestJournalIsInherited(t *testing.T) {
	t.Parallel()
	h, other := newHome(t), newHome(t)
	h.start("run", "--journal", other.journal(), "outer", "--", binary(), "run", "inner", "true").expect(0)
	h.start("run", "--journal=off", "outer", "--", binary(), "run", "inner", "true").expect(0)
	h.want("")
	other.want("released 0, released 0")
	file := filepath.Join(h.dir, "url")
	if err := os.WriteFile(file, []byte(other.journal()+"\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, out, msg := call(t.Context(), map[string]string{"DLM_JOURNAL": "", "DLM_JOURNAL_FILE": file}, "history"); !strings.Contains(out, "inner") {
		t.Errorf("DLM_JOURNAL_FILE: %s%s", out, msg)
	}
}

func TestHistoryWithoutJournal(t *testing.T) {
	t.Parallel()
	h := home{t, t.TempDir()}
	for line, c := range map[string]struct {
		code int
		want string
	}{
		"k":                                    {0, "No recorded hold matches.\n\nGap until"},
		"--journal off":                        {64, "--journal is off"},
		"--journal " + h.dir + "/typo.db":      {69, "typo.db"},
		"--journal redis://u:S3CRET@h":         {64, "a journal is a SQLite file"},
		"--backend redis://" + silentServer(t): {64, "set DLM_JOURNAL"},
	} {
		if code, out, msg := h.call(strings.Fields("history " + line)...); code != c.code || !strings.Contains(out+msg, c.want) || strings.Contains(msg, "S3CRET") {
			t.Errorf("%s: exit code %d: %s%s", line, code, out, msg)
		}
	}
	if files, _ := os.ReadDir(h.dir); len(files) > 0 {
		t.Errorf("reading created %v", files)
	}
}

func TestBrokenJournalCostsNoLock(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		damage func(t *testing.T, path string) (url string, err error)
		doctor bool // doctor can tell at once
	}{
		"malformed": {func(*testing.T, string) (string, error) { return "u:S3CRET@host", nil }, true},
		"full disk": {func(_ *testing.T, path string) (string, error) {
			return "sqlite://" + path + "-new?min_free=9999TB", nil
		}, true},
		"unreachable": {func(_ *testing.T, path string) (string, error) {
			return "password=S3CRET dbname=db host=" + filepath.Dir(path), nil
		}, true},
		"hanging": {func(t *testing.T, _ string) (string, error) {
			return "postgres://u:S3CRET@" + silentServer(t) + "/db", nil
		}, false},
		"the lock file": {func(_ *testing.T, path string) (string, error) { return strings.TrimSuffix(path, journalSuffix), nil }, true},
		"no directory":  {func(_ *testing.T, path string) (string, error) { return path + "/a.db", nil }, true},
		"corrupt": {func(_ *testing.T, path string) (string, error) {
			return "", os.WriteFile(path, bytes.Repeat([]byte("junk"), 4096), 0o600)
		}, true},
		"newer": {func(t *testing.T, path string) (string, error) {
			return "", execSQL(t, path, "UPDATE meta SET version = version + 1")
		}, true},
		"locked": {func(t *testing.T, path string) (string, error) {
			lockStore(t, path)
			return "", nil
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newHome(t)
			url, err := c.damage(t, h.journal())
			if err != nil {
				t.Fatal(err)
			}
			h.wantOneWarning(url)
			if !c.doctor {
				return
			}
			if out := h.ok("doctor", "--journal", url); !strings.HasPrefix(out, "warning  journal") || strings.Contains(out, "S3CRET") {
				t.Errorf("doctor: %s", out)
			}
		})
	}
}

// silentServer returns the address of a server that never responds.
func silentServer(t *testing.T) string {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l.Addr().String()
}

// wantOneWarning runs a command with a journal that does not work.
func (h home) wantOneWarning(url string) {
	h.t.Helper()
	p := h.start("run", "--journal", url, "k", "-c", "echo ran; exit 3")
	p.expect(3)
	msg := p.stderr.String()
	if p.stdout.String() != "ran\n" || strings.Count(msg, "\n") != 1 || !isMessage(msg, "warning: cannot record") || strings.Contains(msg, "S3CRET") {
		h.t.Errorf("output %q, messages %q", &p.stdout, msg)
	}
	if out := h.ok("ls"); strings.Count(out, "\n") != 1 {
		h.t.Errorf("the lock was not released:\n%s", out)
	}
}

// stalledJournal fails, or hangs whatever its context says, as the test's DLM_JOURNAL selects.
type stalledJournal struct {
	history.Journal
	write func() error
}

func (j stalledJournal) Write(context.Context, *history.Batch) error { return j.write() }
func (stalledJournal) Prune(context.Context) (bool, error)           { return false, nil }
func (stalledJournal) Close() error                                  { return nil }

func (stalledJournal) Resume(context.Context, string) (history.Progress, error) {
	return history.Progress{}, nil
}

func init() {
	history.Register(func(url string, _ func(string) (string, bool)) (*history.Location, error) {
		step, fault, _ := strings.Cut(strings.TrimPrefix(url, "stalled://"), "/")
		at := func(here string) error {
			switch {
			case here != step:
				return nil
			case fault == "hangs":
				time.Sleep(time.Hour)
			}
			return syscall.ENOSPC
		}
		return &history.Location{Name: "stalled", Open: func(context.Context, history.Access) (history.Journal, error) {
			return stalledJournal{write: func() error { return at("write") }}, at("open")
		}}, at("parse")
	}, "stalled")
}

func TestJournalDelaysOnlyTheExit(t *testing.T) {
	t.Parallel()
	for _, step := range []string{"parse", "open", "write"} {
		for fault, c := range map[string]struct {
			message string
			delay   time.Duration
		}{"hangs": {"timed out", time.Second}, "fails": {"no space left", 0}} {
			inVirtualTime(t, func(t *testing.T, h *virtualHost) {
				h.env["DLM_JOURNAL"] = "stalled://" + step + "/" + fault
				h.run("")
				h.sleepUntil(time.Minute)
				h.running().exit(3)
				h.expect(3, c.message, logEntry{"start", 0}, logEntry{"release", time.Minute}, logEntry{"dlm exits", time.Minute + c.delay})
				time.Sleep(3 * time.Hour)
				if msg := h.stderr.String(); strings.Count(msg, "\n") != 1 {
					t.Errorf("%s %s: want one warning: %s", step, fault, msg)
				}
			})
		}
	}
}

func TestJournalLeavesTheLeaseToTheCaller(t *testing.T) {
	t.Parallel()
	for ttl, want := range map[string]time.Duration{"1s": 100 * time.Millisecond, "1m": time.Second} {
		inVirtualTime(t, func(t *testing.T, h *virtualHost) {
			h.env["DLM_JOURNAL"] = "stalled://write/hangs"
			run := func(args ...string) string {
				var out strings.Builder
				m, began := h.main(), time.Now()
				m.Out = &out
				if code := m.Run(t.Context(), args); code != 0 || time.Since(began) != want {
					t.Errorf("%s --ttl %s: exit code %d after %v, want 0 after %v: %s", args[0], ttl, code, time.Since(began), want, &h.stderr)
				}
				return out.String()
			}
			run("extend", run("acquire", "--ttl", ttl, "k"))
			time.Sleep(3 * time.Hour)
		})
	}
}

// reportingBackend is a daemon that never responds to a report.
type reportingBackend struct {
	*virtualBackend
}

func (b reportingBackend) ReportHold(ctx context.Context, h history.Hold) error {
	text := "report"
	if h.ExitStatus != nil {
		text += fmt.Sprint(" exit ", *h.ExitStatus)
	}
	if h.Reason != "" {
		text += ": " + h.Reason
	}
	if !h.Expires.IsZero() {
		text += fmt.Sprint(", expires at ", h.Expires.Sub(b.host.began))
	}
	b.host.record(text)
	<-ctx.Done()
	return errors.ErrUnsupported
}

func TestRunReportsToDaemon(t *testing.T) {
	t.Parallel()
	const end = 2 * time.Second
	start, release, exit := logEntry{"start", 0}, logEntry{"release", end}, logEntry{"dlm exits", end + time.Second}
	for flags, log := range map[string][]logEntry{
		"":                             {start, release, {"report exit 3", end}, exit},
		"--journal off":                {start, release, {"dlm exits", end}},
		"--journal off --min-hold 1h":  {start, {"report, expires at 1h0m0s", end}, exit},
		"--journal off --min-hold 10s": {start, release, {"report, expires at 10s", end}, exit},
		"--min-hold 1h":                {start, {"report exit 3, expires at 1h0m0s", end}, exit},
		"--min-hold 10s":               {start, release, {"report, expires at 10s", end}, {"report exit 3", exit.at}, exit},
	} {
		inVirtualTime(t, func(_ *testing.T, h *virtualHost) {
			h.isDaemon = true
			h.run(flags)
			h.sleepUntil(end)
			h.running().exit(3)
			h.expect(3, "", log...)
		})
	}
	inVirtualTime(t, func(t *testing.T, h *virtualHost) {
		h.isDaemon = true
		h.run("")
		h.sleepUntil(end)
		if _, err := h.other.ForceRelease(t.Context(), "k", 0); err != nil {
			t.Fatal(err)
		}
		h.running().exit(0)
		<-h.code
		if got := h.log[len(h.log)-2].what; got != "report exit 79: it was removed from the store" {
			t.Errorf("log: %v", h.log)
		}
	})
}
