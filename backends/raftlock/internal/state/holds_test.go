package state

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
)

var epoch = time.Date(2026, 1, 1, 3, 0, 0, 0, time.UTC)

func (s *stepper) record(ops ...Op) (Outcome, Changes) {
	return s.RecordHolds(s.index+1, 1, &Entry{Term: 1, Time: s.at, Limits: s.bounds, Ops: ops}, epoch.Add(s.at))
}

func describeHold(h history.Hold) string {
	text := fmt.Sprint(h.Owner, " ", h.Outcome)
	if !h.Start.IsZero() {
		text += fmt.Sprint(" from ", h.Start.Sub(epoch))
	}
	if !h.End.IsZero() {
		text += fmt.Sprint(" to ", h.End.Sub(epoch))
	}
	if h.Waited != 0 {
		text += fmt.Sprint(" waited ", h.Waited)
	}
	if h.Planned {
		text += " planned"
	}
	if h.ExitStatus != nil {
		text += fmt.Sprint(" status ", *h.ExitStatus)
	}
	return strings.Join(strings.Fields(text+" "+h.Reason+" "+h.ForcedBy), " ")
}

// "a" holds the key with token 1 from 0s, and "b" waits from then. Tickets last 1m, leases 1h.
func TestEndsOfHolds(t *testing.T) {
	type step struct {
		at time.Duration
		op Op
	}
	lease := func(kind Kind, owner string, token int64) Op {
		return Op{Kind: kind, Request: driver.Request{Key: "k", Owner: owner, TTL: time.Hour}, Token: token}
	}
	tick, handOver := lease(Extend, "nobody", 9), step{10 * time.Second, lease(Release, "a", 1)}
	handedOver := []string{"a released from 0s to 10s", "b held from 10s waited 10s"}
	for name, tt := range map[string]struct {
		steps []step
		want  []string
	}{
		"expiry": {[]step{{2 * time.Hour, tick}}, []string{"a expired from 0s to 1h0m0s"}},
		"force": {
			[]step{{time.Second, lease(ForceRelease, "ops", 0)}},
			[]string{"a forced from 0s to 1s ops", "b held from 1s waited 1s"},
		},
		"unconfirmed hand-over": {
			[]step{handOver, {time.Hour, tick}},
			append(handedOver, "b unknown from 10s to 1m0s waited 10s handed to a waiter that never confirmed it"),
		},
		"confirmed hand-over": {
			[]step{handOver, {20 * time.Second, acquireOp("k", "b")}, {2 * time.Hour, tick}},
			append(handedOver, "b expired from 10s to 1h0m20s waited 10s"),
		},
		"withdrawn hand-over": {
			[]step{handOver, {11 * time.Second, lease(Release, "b", 0)}},
			append(handedOver, "b released from 10s to 11s waited 10s granted to a request that its client withdrew"),
		},
		"withdrawn ticket": {[]step{{time.Second, lease(Release, "b", 0)}}, nil},
		"downgrade":        {[]step{{time.Second, lease(Downgrade, "a", 1)}}, []string{"a downgraded to shared mode at 2026-01-01T03:00:01.000Z"}},
		"report": {
			[]step{{time.Second, ReportOp(history.Hold{Key: "k", Owner: "a", Token: 1, ExitStatus: new(0), Reason: "why"})}},
			[]string{"a status 0 why"},
		},
		"planned expiry": {
			[]step{{time.Second, ReportOp(history.Hold{Key: "k", Owner: "a", Token: 1, Planned: true})}, {2 * time.Hour, tick}},
			[]string{"a planned", "a expired from 0s to 1h0m0s planned left to run out by its holder"},
		},
		"expiry planned by another owner": {
			[]step{{time.Second, ReportOp(history.Hold{Key: "k", Owner: "b", Token: 1, Planned: true})}, {2 * time.Hour, tick}},
			[]string{"b planned", "a expired from 0s to 1h0m0s"},
		},
	} {
		s := newStepper()
		s.record(acquireOp("k", "a"), acquireOp("k", "b"))
		var got []string
		for _, step := range tt.steps {
			s.at = step.at
			_, changes := s.record(step.op)
			for _, h := range slices.Concat(changes.Holds, changes.Amendments) {
				got = append(got, describeHold(h))
			}
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

// One machine records and gets reports and names of forcers. The other is as in a release
// without a history. The records must also account for exactly the grants of the state.
func TestRecordingChangesNoResult(t *testing.T) {
	t.Parallel()
	for seed := range uint64(4) {
		rnd, plain, recording := rand.New(rand.NewPCG(seed, 1)), newStepper(), newStepper()
		open := make(map[int64]bool)
		for step := range 400 {
			plain.at += time.Duration(rnd.IntN(3)) * 100 * time.Millisecond
			recording.at = plain.at
			op := randomOp(rnd, plain.Machine, step)
			report := ReportOp(history.Hold{Key: op.Key, Owner: op.Owner, Token: op.Token, ExitStatus: new(3), Reason: "why", Planned: true})
			bare := op
			if op.Kind == ForceRelease {
				bare.Owner = ""
			}
			want := plain.apply(bare)
			got, changes := recording.record(report, op)
			got.Results = got.Results[1:]
			if fmt.Sprint(got) != fmt.Sprint(want) || !bytes.Equal(recording.Snapshot().Encode(), plain.Snapshot().Encode()) {
				t.Fatalf("seed %d, step %d: got %v, want %v, or the states differ", seed, step, got, want)
			}
			for _, h := range changes.Holds {
				if starts := h.Outcome == history.Held; open[h.Token] == starts {
					t.Fatalf("seed %d, step %d: unexpected %+v", seed, step, h)
				} else if open[h.Token] = true; !starts {
					delete(open, h.Token)
				}
			}
			if locks := plain.Stats().Locks; len(open) != locks || len(recording.holds.starts) != locks {
				t.Fatalf("seed %d, step %d: %d open holds and %d starts for %d locks", seed, step, len(open), len(recording.holds.starts), locks)
			}
		}
	}
}

func TestReportNeedsNoNewEntryVersion(t *testing.T) {
	op := ReportOp(history.Hold{Key: "k", Owner: "a", Token: maxToken, ExitStatus: new(-1), Reason: "why", Planned: true})
	entry, err := DecodeEntry((&Entry{Ops: []Op{op}}).Encode())
	if err != nil || op.Kind.Version() != 1 || fmt.Sprint(entry.Ops[0]) != fmt.Sprint(op) {
		t.Fatalf("version %d: decoded %+v, %v", op.Kind.Version(), entry, err)
	}
}

func TestRecordingAllocatesNothing(t *testing.T) {
	allocs := func(apply func(*stepper, ...Op)) float64 {
		s := newStepper()
		return testing.AllocsPerRun(200, func() {
			acquire := acquireOp("k", "a")
			acquire.After = s.endings
			apply(s, acquire, releaseOp("k", "a", s.table.LastToken+1))
		})
	}
	plain, recording := allocs(func(s *stepper, ops ...Op) { s.apply(ops...) }), allocs(func(s *stepper, ops ...Op) { s.record(ops...) })
	if recording > plain {
		t.Errorf("%v allocations for a hold, and %v without recording", recording, plain)
	}
}
