//go:build linux

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/tests/chaos/fault"
	"github.com/go-dlm/dlm/tests/chaos/neighbor"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestBadArguments(t *testing.T) {
	for _, tc := range []struct {
		stores, faults string
		duration       time.Duration
		want           string
	}{
		{"", "mixed", time.Hour, `unknown store ""`},
		{"etcd,mongo", "mixed", time.Hour, `unknown store "mongo"`},
		{"all", "loss+flood", time.Hour, `unknown fault "flood"`},
		{"sqlite:partition", "mixed", time.Hour, "does not apply"},
		{"etcd", "mixed", time.Second, "too short"},
		{"etcd", "mixed", -time.Hour, "not between"},
		{"etcd", "mixed", 1000 * time.Hour, "not between"},
	} {
		if _, err := planRuns(tc.stores, tc.faults, 1, tc.duration); err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%+v: got error %v", tc, err)
		}
	}
}

func TestJudge(t *testing.T) {
	for _, tc := range []struct {
		store, fault, check string
		status              verify.Status
		ok                  bool
	}{
		{"postgres", "mixed", verify.CheckOverlap, verify.Pass, true},
		{"postgres", "mixed", verify.CheckOverlap, verify.Fail, false},
		{"postgres", "mixed", verify.CheckLinearizable, verify.Unknown, false},
		{"postgres", "clock-forward", verify.CheckOverlap, verify.Fail, true},
		{"redis-sentinel", "mixed", verify.CheckOverlap, verify.Fail, true},
		{"redis-sentinel", "mixed", verify.CheckRecovery, verify.Fail, false},
		{"redis-sentinel-wait", "mixed", verify.CheckOverlap, verify.Fail, false},
		{"redsync", "mixed", verify.CheckFencing, verify.Fail, true},
	} {
		r, err := spec{tc.store, tc.fault, 1, time.Hour}.plan()
		must(t, err)
		res := result{Checked: verify.Result{Checks: []verify.CheckResult{{Name: tc.check, Status: tc.status}}}}
		if err := res.judge(r); (err == nil) != tc.ok {
			t.Errorf("%+v: got error %v", tc, err)
		}
		if res.Error = "a server died"; res.judge(r) == nil {
			t.Errorf("%+v: an incomplete run passed", tc)
		}
	}
}

func TestTableTakesTheLatestResultAndKeepsOtherRows(t *testing.T) {
	page := func(etcdRow string) string {
		const raftRow = "| raft | `make chaos B=raft FAULT=mixed SEED=1 DURATION=10m` |\n"
		return "before\n" + tableStart + "\n" + tableHeader + etcdRow + raftRow + "\n" + tableEnd + "after\n"
	}
	out := t.TempDir()
	document := filepath.Join(out, "chaos.md")
	must(t, os.WriteFile(document, []byte(page("| etcd | `make chaos B=etcd FAULT=mixed SEED=1 DURATION=10m` |\n")), 0o600))
	for name, checked := range map[string]verify.Result{
		"etcd_mixed_1": {Verdict: verify.Pass},
		"etcd_mixed_2": {
			Verdict: verify.Fail, Checks: []verify.CheckResult{{Name: verify.CheckFencing, Status: verify.Fail}},
			Faults: 3, Operations: 50, Overlaps: 2, StaleWrites: 1, Availability: 0.99899, MaxRecovery: 9 * time.Second,
			Recoveries: []verify.Recovery{{Took: time.Second}, {Took: 9 * time.Second}, {}},
		},
	} {
		dir := filepath.Join(out, name)
		must(t, os.Mkdir(dir, 0o700))
		must(t, writeFile(dir, resultFile, result{spec: spec{"etcd", "mixed", 7, 2 * time.Minute}, Checked: checked}.writeJSON))
	}
	must(t, updateTable(document, out))
	got, err := os.ReadFile(document)
	must(t, err)
	want := page("| etcd | 3 × mixed | fail: fencing | 50 | 2 | 1 | 99.89 % | 1.0 / 9.0 s | `make chaos B=etcd FAULT=mixed SEED=7 DURATION=2m` |\n")
	if string(got) != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestOneDownRowSeparatesFollowerFromLeader(t *testing.T) {
	row, err := result{spec: spec{"etcd", fault.OneDown, 1, 4 * time.Minute}, Checked: verify.Result{
		Availability: 0.9,
		Recoveries: []verify.Recovery{
			{Fault: fault.LeaderDown, Probes: 40, FailedProbes: 10}, {Fault: fault.FollowerDown, Probes: 25}, {Fault: fault.FollowerDown, Probes: 35},
		},
	}}.row()
	must(t, err)
	if want := "| 90.00 % (failed: 0 of 60 with a follower down, 10 of 40 with the leader down) |"; !strings.Contains(row, want) {
		t.Errorf("row %q lacks %q", row, want)
	}
}

func TestBystandersMustKeepTheirLocks(t *testing.T) {
	for _, tc := range []struct {
		store string
		lost  int
		label string
		ok    bool
	}{
		{"etcd", 0, "pass; bystanders lost 0 of 200 locks", true},
		{"etcd", 3, "fail: bystanders; bystanders lost 3 of 200 locks", false},
		{"redis-sentinel", 3, "fail: bystanders (outside assumptions); bystanders lost 3 of 200 locks", false},
		{"etcd-mutex", 3, "fail: bystanders; bystanders lost 3 of 200 locks", true},
	} {
		r, err := spec{tc.store, "stall", 1, time.Hour}.plan()
		must(t, err)
		res := result{Checked: verify.Result{Verdict: verify.Pass}}
		res.checkBystanders([]fault.BystanderReport{{Report: neighbor.Report{Total: 100, Failed: tc.lost}}, {Report: neighbor.Report{Total: 100}}})
		if err := res.judge(r); (err == nil) != tc.ok || res.label(r) != tc.label {
			t.Errorf("%+v: got error %v and label %q", tc, err, res.label(r))
		}
	}
}

func TestEachLanguageMustHoldAContendedKey(t *testing.T) {
	r, err := spec{"raft-clients", "mixed", 1, time.Hour}.plan()
	must(t, err)
	others := verify.History{
		{Type: "grant", Client: "0.1"}, {Type: "grant", Client: "1.1"}, {Type: "grant", Client: "3.1"}, {Type: "grant", Client: "4.2"},
	}
	for _, tc := range []struct {
		event verify.Event
		holds int
	}{
		{verify.Event{Type: "grant", Client: "2.3", Kind: verify.KindLock}, 1},
		{verify.Event{Type: "grant", Client: "2.1", Kind: verify.KindProbe}, 0},
		{verify.Event{Type: "grant", Client: "2.1", Kind: verify.KindLock, Outcome: "lost"}, 0},
		{verify.Event{Type: "call", Client: "2.1", Kind: verify.KindLock}, 0},
	} {
		res := result{Checked: verify.Result{Verdict: verify.Pass}}
		checkLanguages(&res.Checked, r.store, append(others, tc.event))
		want := fmt.Sprintf("  go: 2 holds\n  python: 1 holds\n  python-asyncio: 1 holds\n  typescript: %d holds\n", tc.holds)
		if err := res.judge(r); (err == nil) != (tc.holds > 0) || !strings.Contains(res.Checked.String(), want) {
			t.Errorf("%+v: got error %v and\n%s", tc.event, err, &res.Checked)
		}
	}
}
