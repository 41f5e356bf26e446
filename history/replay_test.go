package history_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/history"
)

var node = &history.Options{Name: "node", Complete: true}

type entry struct {
	pos   history.Position
	holds []history.Hold
}

// replicatedLog is a list of entries whose indexes are not consecutive.
type replicatedLog []entry

func (l *replicatedLog) append(holds ...history.Hold) entry {
	*l = append(*l, entry{history.Position{Index: uint64(2*len(*l) + 2), Time: time.Now()}, holds})
	return (*l)[len(*l)-1]
}

func (rec *recorder) apply(entries ...entry) {
	for _, e := range entries {
		rec.Apply(e.pos, e.holds)
	}
}

func shortHolds(from, to int) (holds []history.Hold) {
	for i := from; i < to; i++ {
		holds = append(holds, hold("short", i), ended(hold("short", i), history.Released))
	}
	return holds
}

func TestReplay(t *testing.T) {
	for name, c := range map[string]struct {
		late, snapshot bool // the journal opens after the replay; the replay starts from a snapshot
		gaps           []string
	}{
		"whole log":     {gaps: []string{"counted 0s-0s 80"}},
		"from snapshot": {snapshot: true, gaps: []string{"counted 0s-0s 80"}},
		"late":          {late: true, gaps: []string{"counted 0s-0s 80"}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(r *rig) {
				var log replicatedLog
				rec := r.recorder(node)
				open, done := hold("open", 1), hold("done", 1)
				rec.apply(log.append(open, done), log.append(shortHolds(0, burst+78)...))
				rec.apply(log.append(hold("unwritten", 1))) // above the rate, so it has to wait
				r.check(rec.Flush(r.Context()))
				rec.kill()

				time.Sleep(time.Hour)
				r.wantHolds(history.Query{Prefixes: []string{"o", "d", "u"}}, "open 0s- held", "done 0s- held")
				r.wantGaps("offline 0s-1h0m0s 0", "counted 0s-0s 80")
				log.append(ended(done, history.Expired))
				time.Sleep(time.Hour)

				if c.late {
					rec = r.faultyRecorder(node, down)
				} else {
					rec = r.recorder(node)
					r.check(rec.Flush(r.Context()))
				}
				if c.snapshot {
					rec.Restore(log[0].pos, log[0].holds)
					log = log[1:]
				}
				rec.apply(log...)
				rec.CaughtUp(time.Now())
				rec.heal()
				time.Sleep(time.Second)
				r.wantHolds(history.Query{Prefixes: []string{"o", "d", "u"}}, "unwritten 0s- held", "open 0s- held", "done 0s-1h0m0s expired")
				r.wantGaps(c.gaps...)
				if !r.page(all).Complete {
					r.Error("the page is not complete")
				}
			})
		})
	}
}

func TestJump(t *testing.T) {
	for _, restart := range []bool{false, true} {
		inBubble(t, func(r *rig) {
			var log replicatedLog
			rec := r.recorder(node)
			open := hold("open", 1)
			rec.apply(log.append(open, hold("missed", 1)))
			time.Sleep(time.Second)
			rec.apply(log.append())
			if restart {
				r.check(rec.Close(r.Context()))
			}
			time.Sleep(10 * time.Second)
			added := hold("added", 1)
			time.Sleep(20 * time.Second)
			snapshot := log.append()
			time.Sleep(time.Second)
			if restart {
				rec = r.recorder(node)
			}
			rec.Restore(snapshot.pos, []history.Hold{open, added})
			r.check(rec.Flush(r.Context()))
			r.wantHolds(all, "added 11s- held", "open 0s- held", "missed 0s-1s unknown")
			r.wantGaps("offline 1s-31s 0")
		})
	}
}

// A node that is cut off from the log claims nothing, whether it has restarted or not.
func TestCutOffNode(t *testing.T) {
	inBubble(t, func(r *rig) {
		var log replicatedLog
		rec := r.recorder(node)
		rec.apply(log.append(hold("k", 1)))
		time.Sleep(2 * time.Second)
		rec.CaughtUp(time.Now())
		time.Sleep(58 * time.Second)
		r.wantGaps("offline 2s-1m0s 0")
		rec.kill()

		rec = r.recorder(node)
		r.check(rec.Flush(r.Context()))
		r.wantGaps("offline 2s-1m0s 0")
		rec.apply(log...)
		r.check(rec.Flush(r.Context()))
		r.wantGaps("offline 2s-1m0s 0")
		rec.CaughtUp(time.Now())
		r.check(rec.Flush(r.Context()))
		r.wantGaps()
	})
}

// A replaced cluster repeats the indexes of the old one.
func TestNewLog(t *testing.T) {
	inBubble(t, func(r *rig) {
		var before, after replicatedLog
		rec := r.recorder(node)
		rec.apply(before.append(hold("old", 1)), before.append(), before.append())
		r.check(rec.Close(r.Context()))
		time.Sleep(time.Hour)
		rec = r.recorder(node)
		r.check(rec.Flush(r.Context()))
		rec.apply(after.append(hold("new", 1)))
		r.check(rec.Flush(r.Context()))
		r.wantHolds(all, "new 1h0m0s- held", "old 0s-0s unknown")
		r.wantGaps("offline 0s-1h0m0s 0")
	})
}

func TestRestartWithoutLog(t *testing.T) {
	inBubble(t, func(r *rig) {
		rec := r.recorder(node)
		rec.Start(hold("old", 1))
		time.Sleep(time.Second)
		r.check(rec.Close(r.Context()))
		time.Sleep(time.Hour)
		r.wantHolds(all, "old 0s- held")
		rec = r.recorder(node)
		rec.Restore(history.Position{Time: time.Now()}, nil)
		rec.Start(hold("new", 1))
		r.check(rec.Flush(r.Context()))
		r.wantHolds(all, "new 1h0m1s- held", "old 0s-1s unknown")
		r.wantGaps("offline 1s-1h0m1s 0")
	})
}

func TestRestartedProcessTakesOverAHold(t *testing.T) {
	inBubble(t, func(r *rig) {
		h := hold("k", 1)
		for range 6 {
			rec := r.recorder(nil)
			rec.Start(h)
			r.wantHolds(all, "k 0s- held")
			rec.kill()
			time.Sleep(time.Hour)
		}
	})
}

// Only a recorder whose log can repeat its records may keep them for longer.
func TestBusyRecorderOfLogWritesLessOften(t *testing.T) {
	for name, c := range map[string]struct {
		opts       *history.Options
		perTick    int // the rate is one hold a second
		wantWrites int64
	}{
		"a log, above the rate":  {node, 2, 4},
		"a log, within the rate": {node, 0, 16},
		"no log, above the rate": {nil, 2, 16},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(r *rig) {
				var log replicatedLog
				rec := r.recorder(c.opts)
				rec.apply(log.append(shortHolds(0, burst)...))
				token := burst
				load := func(d time.Duration) {
					const tick = 100 * time.Millisecond
					for range d / tick {
						holds := append(shortHolds(token, token+c.perTick), ended(hold("lost", token), history.Expired))
						rec.apply(log.append(holds...))
						token += c.perTick + 1
						time.Sleep(tick)
					}
					synctest.Wait()
				}
				time.Sleep(10 * time.Millisecond) // so that no entry coincides with a write
				load(2 * time.Second)
				before := rec.writes.Load()
				load(4 * time.Second)
				if writes := rec.writes.Load() - before; writes != c.wantWrites {
					t.Errorf("%d writes in 4s, want %d", writes, c.wantWrites)
				}
			})
		})
	}
}
