package raftlock

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/backend/forcedby"
)

// listJournal has what one run of a node passed to its journal.
type listJournal struct {
	mu       sync.Mutex
	lines    []string
	presumed []string // the keys
	restored history.Position
	open     []history.Hold
	gaps     []history.Gap
}

func (*listJournal) Begin(history.Position) {}

func (j *listJournal) Apply(_ history.Position, holds []history.Hold) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, h := range holds {
		j.lines = append(j.lines, fmt.Sprintln(h.Key, h.Outcome, h.ForcedBy, h.Token, h.Start.UTC(), h.End.UTC()))
		if h.Presumed {
			j.presumed = append(j.presumed, h.Key)
		}
	}
}

func (j *listJournal) Restore(pos history.Position, open []history.Hold) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.restored, j.open = pos, open
}

func (j *listJournal) Amend(h history.Hold) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.lines = append(j.lines, fmt.Sprintln(h.Key, "status", *h.ExitStatus))
}

func (j *listJournal) Gap(g history.Gap) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.gaps = append(j.gaps, g)
}

// journals records the latest run of each node, and the ends that any of them reported.
type journals struct {
	mu     sync.Mutex
	byNode map[string]*listJournal
	ends   []string
}

func (js *journals) configure(cfg *Config) {
	cfg.Journal = func(nodeID string) Journal {
		js.byNode[nodeID] = new(listJournal)
		return js.byNode[nodeID]
	}
	cfg.OnHoldEnd = func(h history.Hold) {
		js.mu.Lock()
		defer js.mu.Unlock()
		js.ends = append(js.ends, h.Key+" "+string(h.Outcome))
	}
}

// of returns a copy of a node's journal, once it is up to date.
func (js *journals) of(t *testing.T, n *Node) *listJournal {
	_, err := n.SyncJournal(t.Context())
	must(t, err)
	j := js.byNode[n.ID()]
	j.mu.Lock()
	defer j.mu.Unlock()
	return &listJournal{lines: slices.Clone(j.lines), presumed: slices.Clone(j.presumed), restored: j.restored, open: j.open, gaps: slices.Clone(j.gaps)}
}

func TestAllNodesRecordTheSameHolds(t *testing.T) {
	js := &journals{byNode: make(map[string]*listJournal)}
	withCluster(t, func(t *testing.T, c *testCluster) {
		_, follower, _ := c.roles()
		b := c.backend(follower)
		lease := grant(t, b, "released", "a")
		must(t, b.Release(t.Context(), lease))
		must(t, b.ReportHold(t.Context(), history.Hold{Key: lease.Key, Owner: lease.Owner, Token: lease.Token, ExitStatus: new(3)}))
		grant(t, b, "forced", "a")
		_, err := b.ForceRelease(forcedby.NewContext(t.Context(), "ops"), "forced", 0)
		must(t, err)
		short := request("expired", "a")
		short.TTL = 100 * time.Millisecond
		granted := time.Now()
		lease, err = b.Acquire(t.Context(), short)
		must(t, err)
		time.Sleep(time.Second)

		want := js.of(t, c.node(follower)).lines
		expiry := fmt.Sprintln("expired expired ", lease.Token, granted.UTC(), granted.Add(short.TTL).UTC())
		if len(want) != 7 || want[2] != "released status 3\n" || want[4][:17] != "forced forced ops" || want[6] != expiry {
			t.Fatalf("recorded %q, want it to end with %q", want, expiry)
		}
		c.failover() // the old leader replays its log
		for i := range 3 {
			if got := js.of(t, c.node(i)).lines; !slices.Equal(got, want) {
				t.Errorf("node %d recorded %q, want %q", i, got, want)
			}
		}
		if want := []string{"released released", "forced forced", "expired expired"}; !slices.Equal(js.ends, want) {
			t.Errorf("the cluster reported the ends %q, want %q", js.ends, want)
		}
	}, js.configure)
}

func TestJournalLearnsOfASnapshot(t *testing.T) {
	js := &journals{byNode: make(map[string]*listJournal)}
	withCluster(t, func(t *testing.T, c *testCluster) {
		leader, follower, _ := c.roles()
		c.kill(follower)
		b, granted := c.backend(leader), time.Now()
		lease := grant(t, b, "open", "a")
		for range 60 { // the leader drops the start of its log
			time.Sleep(time.Millisecond)
			must(t, extend(b, lease))
		}
		waitReady(t, c.start(follower))
		j := js.of(t, c.node(follower))
		if len(j.open) != 1 || j.open[0].Token != lease.Token || !j.open[0].Start.Equal(granted) || !j.restored.Time.After(granted) {
			t.Errorf("restored %+v with %+v, want the lock of %v", j.restored, j.open, granted)
		}

		c.isolate(follower)
		cutOff := time.Now()
		time.Sleep(5 * time.Second)
		if upTo, err := c.node(follower).SyncJournal(t.Context()); err == nil || upTo.After(cutOff) || !upTo.After(granted) {
			t.Errorf("a node that was cut off at %v is up to date until %v, with error %v", cutOff, upTo, err)
		}

		must(t, c.node(leader).Restore(t.Context(), Backup{TokenFloor: lease.Token, GrantDelay: time.Hour}))
		if gaps := js.of(t, c.node(leader)).gaps; len(gaps) != 1 {
			t.Errorf("the gaps after a restore are %v", gaps)
		}
	}, js.configure)
}

func TestGapLastsAsLongAsThePause(t *testing.T) {
	for name, tt := range map[string]struct{ pause, shortenAfter, least, most time.Duration }{
		"it runs out":     {time.Minute, 0, time.Minute, time.Minute},
		"it is shortened": {24 * time.Hour, 20 * time.Second, 20 * time.Second, 40 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			js := &journals{byNode: make(map[string]*listJournal)}
			withCluster(t, func(t *testing.T, c *testCluster) {
				leader, _, _ := c.roles()
				n, began := c.node(leader), time.Now()
				must(t, n.Restore(t.Context(), Backup{GrantDelay: tt.pause}))
				if tt.shortenAfter > 0 {
					time.Sleep(tt.shortenAfter)
					_, err := n.ShortenPause(t.Context(), 0)
					must(t, err)
				}
				time.Sleep(2 * time.Minute)
				gaps := js.of(t, n).gaps
				end := gaps[0].From
				for _, g := range gaps {
					if !g.From.Equal(end) {
						t.Errorf("the gaps are not contiguous: %v", gaps)
					}
					end = g.To
				}
				if length := end.Sub(gaps[0].From); gaps[0].From.Sub(began) > time.Second || length < tt.least || length > tt.most {
					t.Errorf("the gaps from %v are %v, want %v to %v in all", began, gaps, tt.least, tt.most)
				}
			}, js.configure)
		})
	}
}

func TestJournalLearnsOfAnOutage(t *testing.T) {
	js := &journals{byNode: make(map[string]*listJournal)}
	withCluster(t, func(t *testing.T, c *testCluster) {
		outage := func() (from, to time.Time) {
			from = time.Now()
			for i := range 3 {
				c.kill(i)
			}
			time.Sleep(2 * minOutage)
			for i := range 3 {
				c.start(i)
			}
			to = time.Now()
			for i := range 3 {
				waitReady(t, c.node(i))
			}
			return from, to
		}
		idleFrom, idleTo := outage() // nothing is held, but the directories may have been put back
		b, leases := c.backend(0), map[string]driver.Lease{}
		for _, key := range []string{"silent", "renewed", "planned"} {
			req := request(key, "a")
			req.TTL = 4 * minOutage
			lease, err := b.Acquire(t.Context(), req)
			must(t, err)
			leases[key] = lease
		}
		must(t, b.ReportHold(t.Context(), history.Hold{Key: "planned", Owner: "a", Token: leases["planned"].Token, Planned: true, ExitStatus: new(0)}))
		time.Sleep(minOutage + time.Second) // nor is an idle holder an outage
		from, to := outage()
		must(t, extend(c.backend(0), leases["renewed"]))
		time.Sleep(5 * minOutage)

		for i := range 3 {
			j := js.of(t, c.node(i))
			if len(j.gaps) != 2 || j.gaps[0].From.After(idleFrom) || j.gaps[0].To.Before(idleTo) {
				t.Fatalf("node %d has the gaps %v, want two, the first from %v to %v", i, j.gaps, idleFrom, idleTo)
			}
			if last := j.gaps[1]; last.From.After(from) || last.From.Before(from.Add(-time.Second)) || last.To.Before(to) {
				t.Errorf("node %d has the gap %v, want one from %v to %v", i, last, from, to)
			}
			if !slices.Equal(j.presumed, []string{"silent"}) {
				t.Errorf("node %d presumes the ends of %q", i, j.presumed)
			}
		}
	}, js.configure)
}
