package daemon_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/servers"
)

// shownHold is a hold in the output of `dlm history --json`.
type shownHold struct {
	Key, Token, Label, Start, End, Outcome string

	ForcedBy   string `json:"forced_by"`
	ExitStatus *int   `json:"exit_status"`
}

func (h shownHold) String() string {
	label, _, _ := strings.Cut(h.Label, "@")
	by, _, _ := strings.Cut(h.ForcedBy, "@")
	text := strings.TrimSpace(strings.Join([]string{h.Key, label, h.Outcome, by}, " "))
	if h.ExitStatus != nil {
		text += fmt.Sprint(" status ", *h.ExitStatus)
	}
	return text
}

// historyAt returns the holds by key, and a summary of them.
func historyAt(t *testing.T, url string) (holds []shownHold, summary string) {
	var page struct{ Holds []shownHold }
	must(t, json.Unmarshal([]byte(cli(t, url)("history", "--json").wait(0)), &page))
	slices.SortFunc(page.Holds, func(a, b shownHold) int { return strings.Compare(a.Key, b.Key) })
	return page.Holds, fmt.Sprint(page.Holds)
}

// endHoldsInAllWays returns when the holds have ended, according to expiries.
func endHoldsInAllWays(t *testing.T, url string, expiries func() float64) (summary string) {
	run := cli(t, url, "USER=ann")
	killed := run("run", "--label=cron", "--ttl=5s", "killed", "--", "sh", "-c", "echo started; exec sleep 100")
	killed.stdout.Await(t, "started")
	must(t, syscall.Kill(-killed.cmd.Process.Pid, syscall.SIGKILL))
	run("acquire", "--label=idle", "--ttl=3s", "expired").wait(0)
	run("release", run("acquire", "--label=tidy", "--ttl=1h", "released").wait(0)).wait(0)
	run("acquire", "--label=stuck", "--ttl=1h", "forced").wait(0)
	run("release", "--force", "forced").wait(0)
	run("run", "--label=job", "failed", "--", "sh", "-c", "exit 3").wait(3)
	servers.Until(t, "two holds expire", func() bool { return expiries() == 2 })
	return "[expired idle expired failed job released status 3 forced stuck forced 127.0.0.1 (ann killed cron expired released tidy released]"
}

const expiredHolds = `dlm_server_holds_total{outcome="expired"}`

func TestHistorySurvivesRestartAndFailover(t *testing.T) {
	t.Parallel()
	hosts := newHosts(t, 3)
	startHosts(hosts, stableLeader)
	expiries := func() (sum float64) {
		for _, h := range hosts {
			sum += h.metric(expiredHolds)
		}
		return sum
	}
	want := endHoldsInAllWays(t, hostsURL(hosts...), expiries)
	before, _ := historyAt(t, hostsURL(hosts[0]))

	// The leader logs and counts the ends. It stops in order, and a follower crashes.
	i := slices.IndexFunc(hosts, func(h *host) bool { return h.metric("dlm_raft_is_leader") == 1 })
	leader, follower, other := hosts[i], hosts[(i+1)%3], hosts[(i+2)%3]
	leader.stderr.Await(t, `key=killed holder=cron@\S+ client=anonymous token=\d+ outcome=expired`)
	leader.stderr.Await(t, `key=forced .* outcome=forced forced-by="127.0.0.1 \(ann@`)
	for _, file := range follower.kill().files("history.db*") {
		must(t, os.Chmod(file, 0o660)) // as Kubernetes does for an fsGroup
	}
	follower.start(peersFlag(hosts...), stableLeader).ready()
	leader.stop()
	other.ready()
	leader.start(peersFlag(hosts...), stableLeader)
	for _, h := range hosts {
		if h.ready(); strings.Contains(h.stderr.String(), "cannot write the history") {
			t.Errorf("%s cannot write its journal", h.name)
		}
		holds, got := historyAt(t, hostsURL(h))
		if got != want {
			t.Errorf("%s has %s, want %s", h.name, got, want)
		}
		if !slices.EqualFunc(holds, before, func(a, b shownHold) bool { return a.Token == b.Token && a.Start == b.Start && a.End == b.End }) {
			t.Errorf("%s has %#v, want the times of %#v", h.name, holds, before)
		}
	}
	if count := expiries(); count != 0 {
		t.Errorf("the replay of the log counted %v expiries", count)
	}

	// A node that returns without a leader does not vouch for the time when it was down.
	leader.stop()
	cli(t, hostsURL(follower, other))("run", "missed", "--", "true").wait(0)
	missed := time.Now().Format(time.RFC3339Nano)
	follower.kill()
	other.kill()
	leader.start(peersFlag(hosts...), stableLeader)
	cli(t, hostsURL(leader))("history", "--json", "--at", missed, "missed").wait(0, `"holds":[]`, `"kind":"offline"`)
}

func TestHistoryOverAnotherStore(t *testing.T) {
	t.Parallel()
	env, addr := []string{"HOME=" + t.TempDir()}, freeAddr(t)
	args := []string{"serve", "--listen", addr, "--store", "sqlite://" + filepath.Join(t.TempDir(), "locks.db")}
	start := func() *node {
		p := spawn(t, env, dlmPath, args...)
		return &node{p, p.stderr.Await(t, `msg=serving addr=(\S+)`)}
	}
	n := start()
	want := endHoldsInAllWays(t, urlOf(n), func() float64 { return n.metric(expiredHolds) })
	run := cli(t, urlOf(n))
	handle := run("acquire", "--label=long", "--ttl=1h", "survivor").wait(0)
	n.signal(syscall.SIGTERM).wait(0)

	n = start()
	run("extend", "--ttl=1h", handle).wait(0)
	want = strings.TrimSuffix(want, "]") + " survivor long %s]"
	if _, got := historyAt(t, urlOf(n)); got != fmt.Sprintf(want, "held") {
		t.Errorf("the history is %s, want "+want, got, "held")
	}
	run("release", handle).wait(0)
	if _, got := historyAt(t, urlOf(n)); got != fmt.Sprintf(want, "released") {
		t.Errorf("the history is %s, want "+want, got, "released")
	}
}

func TestBrokenJournalCostsNoLock(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(t *testing.T) *node{
		"below a file": func(t *testing.T) *node {
			return serve(t, "--journal", filepath.Join(daemontest.File(t, ""), "history.db"))
		},
		"damaged": func(t *testing.T) *node {
			dir := t.TempDir()
			must(t, os.WriteFile(filepath.Join(dir, "history.db"), []byte(strings.Repeat("junk", 2000)), 0o600))
			return serve(t, "--data-dir", dir)
		},
		"unreachable": func(t *testing.T) *node {
			return serve(t, "--journal", "postgres://u:s3cret@"+freeAddr(t)+"/db")
		},
		// A limit on the size of files fails the same writes as a full disk.
		"full": func(t *testing.T) *node {
			store := "redis://" + servers.StartMasters(t, 1, nil)[0].Addr()
			p := spawn(t, nil, "bash", "-c", `ulimit -f 8; exec "$@"`, "bash", dlmPath, "serve", "--listen=127.0.0.1:0", "--store", store)
			return &node{p, p.stderr.Await(t, `msg=serving addr=(\S+)`)}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := start(t).ready()
			run := cli(t, urlOf(n))
			run("run", "k", "--", "true").wait(0)
			n.stderr.Await(t, "cannot write the history")
			run("run", "k", "--", "sh", "-c", "exit 3").wait(3)
			if failing, released := n.metric("dlm_server_journal_failing"), n.metric(`dlm_server_holds_total{outcome="released"}`); failing != 1 || released != 2 {
				t.Errorf("the journal's failure metric is %v, and %v holds were released", failing, released)
			}
			report := run("doctor").wait(0, "cannot write the history")
			run("history").wait(69, "cannot read the journal")
			n.signal(syscall.SIGTERM).wait(0)
			if log := n.stderr.String(); strings.Count(log, "cannot write the history") != 1 || strings.Contains(log+report, "s3cret") {
				t.Errorf("the warning is repeated, or has the password:\n%s\n%s", log, report)
			}
		})
	}
}

func TestJournalSetting(t *testing.T) {
	t.Parallel()
	check := func(args ...string) *process {
		return spawn(t, nil, dlmPath, append([]string{"serve", "--check"}, args...)...)
	}
	file := filepath.Join(t.TempDir(), "locks.db")
	check("--journal=redis://"+freeAddr(t)).wait(78, "journal: ")
	check("--journal=").wait(78, "journal is empty")
	check("--store=sqlite://"+file, "--journal="+file).wait(78, "the store's file")
	check("--journal="+t.TempDir()).wait(0, "is a directory; the server would run without a history")
	if out := check("--journal=postgres://u:s3cret@"+freeAddr(t)+"/db").wait(0, "journal: postgres"); strings.Contains(out, "s3cret") {
		t.Errorf("printed %q", out)
	}

	dir := t.TempDir()
	n := serve(t, "--journal=off", "--data-dir", dir).ready()
	run := cli(t, urlOf(n))
	run("run", "k", "--", "true").wait(0)
	run("history").wait(64, "journal is off")
	if files, _ := filepath.Glob(filepath.Join(dir, "history*")); len(files) > 0 || n.metric(`dlm_server_holds_total{outcome="released"}`) != 1 {
		t.Errorf("without a journal there are the files %q, or the release was not counted", files)
	}
}

func TestNewClusterEndsTheHoldsOfItsPredecessor(t *testing.T) {
	t.Parallel()
	journal := filepath.Join(t.TempDir(), "history.db")
	old := serve(t, "--journal", journal).ready()
	cli(t, urlOf(old))("acquire", "--label=old", "--ttl=1h", "k").wait(0)
	old.signal(syscall.SIGTERM).wait(0)
	if _, got := historyAt(t, urlOf(serve(t, "--journal", journal).ready())); got != "[k old unknown]" {
		t.Errorf("the history is %s", got)
	}
}

// The journal takes an owner with and without its client for one hold.
func TestOnlyTheHolderAmendsItsRecord(t *testing.T) {
	t.Parallel()
	n := serve(t, "--clients-file", daemontest.File(t, daemontest.Client("ops", `prefixes: [""]`)+daemontest.Client("other", `prefixes: [""]`))).ready()
	holder, other := dial(t, &remotelock.Options{Token: "ops"}, n.addr), dial(t, &remotelock.Options{Token: "other"}, n.addr)
	for _, key := range []string{"written", "buffered"} {
		lease, err := holder.Acquire(t.Context(), driver.Request{Key: key, Owner: "job/RANDOM", TTL: time.Hour, Limit: 1})
		must(t, err)
		if key == "written" {
			_, err = holder.History(t.Context(), history.Query{})
			must(t, err)
		}
		for _, owner := range []string{"job/RANDOM", "job/RANDOM@ops"} {
			must(t, other.ReportHold(t.Context(), history.Hold{Key: key, Owner: owner, Token: lease.Token, ExitStatus: new(9), Reason: "no", Planned: true}))
		}
		_, err = holder.History(t.Context(), history.Query{})
		must(t, errors.Join(err, holder.ReportHold(t.Context(), history.Hold{Key: key, Owner: lease.Owner, Token: lease.Token, ExitStatus: new(3)})))
		page, err := holder.History(t.Context(), history.Query{Key: key})
		if err != nil || len(page.Holds) != 1 {
			t.Fatalf("got %+v, %v", page, err)
		}
		if h := page.Holds[0]; h.Owner != lease.Owner || h.ExitStatus == nil || *h.ExitStatus != 3 || h.Reason != "" || h.Planned {
			t.Errorf("recorded %+v", h)
		}
	}
}

// A job ends while the daemon is down, so it can neither release its lock nor report its exit code.
func TestHistoryOfAnOutage(t *testing.T) {
	t.Parallel()
	for _, store := range []string{"raft", "sqlite"} {
		for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL, syscall.SIGSTOP} {
			t.Run(fmt.Sprint(store, "/", signal), func(t *testing.T) {
				t.Parallel()
				dir := t.TempDir()
				args := []string{"--listen", freeAddr(t), "--data-dir", dir}
				if store == "sqlite" {
					args = append(args[:2], "--store", "sqlite://"+dir+"/locks.db", "--journal", dir+"/history.db")
				}
				n := serve(t, args...).ready()
				run := cli(t, urlOf(n))
				job := run("run", "--ttl=10s", "k", "--", "sh", "-c", `echo started; until [ -e "$0" ]; do sleep 0.1; done`, dir+"/done")
				job.stdout.Await(t, "started")
				servers.Until(t, "the hold is recorded", func() bool { return strings.Contains(run("history", "k").wait(0), " held ") })
				length, resume := history.MaxHeartbeat+2*time.Second, func() { serve(t, args...).ready() } // a shorter one passes for a restart
				if signal == syscall.SIGSTOP {
					length, resume = 2*history.MaxHeartbeat+time.Second, func() { n.signal(syscall.SIGCONT) }
					n.signal(signal)
				} else {
					<-n.signal(signal).exited
				}
				outage := time.After(length)
				must(t, os.WriteFile(dir+"/done", nil, 0o600))
				<-job.exited
				during := time.Now()
				<-outage

				resume()
				servers.Until(t, "the hold ends", func() bool { return !strings.Contains(run("history", "--json", "k").wait(0), `"outcome":"held"`) })
				// A frozen daemon may still find the report in its socket.
				if out := run("history", "k").wait(0); !regexp.MustCompile(` [?0] +expired \(presumed\) `).MatchString(out) {
					t.Errorf("the history is:\n%s", out)
				}
				run("history", "--json", "--at", during.Format(time.RFC3339Nano), "k").wait(0, `"kind":"offline"`)
			})
		}
	}
}
