// Package history_test runs one table of tests on the SQLite, PostgreSQL and MySQL journals.
package history_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/history"
	_ "github.com/go-dlm/dlm/history/pgjournal"
	_ "github.com/go-dlm/dlm/history/sqlitejournal"
	"github.com/go-dlm/dlm/tests/servers"
)

// site is a journal that does not exist yet.
type site struct {
	*testing.T
	url string // ends in ? or &
	// exec runs SQL, in which TABLE_ precedes the names of the journal's tables.
	exec func(statement string)
}

func sqliteSite(t *testing.T) *site {
	path := filepath.Join(t.TempDir(), "history.db")
	return &site{t, "sqlite://" + path + "?", func(statement string) {
		t.Helper()
		db, err := sql.Open("sqlite", path)
		check(t, err)
		defer db.Close()
		_, err = db.ExecContext(t.Context(), strings.ReplaceAll(statement, "TABLE_", ""))
		check(t, err)
	}}
}

func postgresSite(t *testing.T, server *servers.Postgres, schema string) *site {
	return &site{t, server.URL("postgres") + "&schema=" + url.QueryEscape(schema) + "&", func(statement string) {
		t.Helper()
		_, err := server.Do(t.Context(), "postgres", strings.ReplaceAll(statement, "TABLE_", `"`+schema+`".history_`))
		check(t, err)
	}}
}

func onBothJournals(t *testing.T, tests map[string]func(*site)) {
	t.Run("sqlite", func(t *testing.T) {
		for name, test := range tests {
			t.Run(name, func(t *testing.T) { test(sqliteSite(t)) })
		}
	})
	t.Run("postgres", func(t *testing.T) {
		server := servers.StartPostgres(t, &servers.PostgresConfig{Settings: []string{"default_transaction_isolation=serializable"}})
		for name, test := range tests {
			t.Run(name, func(t *testing.T) { test(postgresSite(t, server, "A {meta} "+name)) })
		}
	})
}

var journalTests = map[string]func(*site){
	"merge": testMerge, "queries": testQueries, "paging": testPaging, "presumed": testPresumed, "gaps": testGaps,
	"abandon": testAbandon, "age": testRetentionByAge, "size": testRetentionBySize, "format": testFormat, "first use": testFirstUse,
	"client suffix": testClientSuffix, "silent holder": testSilentHolder, "replaced": testReplaced,
	"other client": testOtherClient, "stopped writer": testStoppedWriter, "many gaps": testManyGaps,
}

func TestJournal(t *testing.T) { onBothJournals(t, journalTests) }

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (s *site) equal(what string, got, want any) {
	s.Helper()
	if !reflect.DeepEqual(got, want) {
		s.Errorf("%s:\n got %+v\nwant %+v", what, got, want)
	}
}

func (s *site) open(params string) history.Journal {
	s.Helper()
	loc, err := history.Parse(s.url+params, nil)
	check(s, err)
	j, err := loc.Open(s.Context(), history.ReadWrite)
	check(s, err)
	s.Cleanup(func() { check(s, j.Close()) })
	return j
}

var node = history.Writer{Name: "node", Durable: true}

func (s *site) write(j history.Journal, holds ...history.Hold) {
	s.Helper()
	check(s, j.Write(s.Context(), &history.Batch{Writer: node, Since: ago(1000 * time.Hour), Holds: holds}))
}

func (s *site) page(j history.Reader, q history.Query) history.Page {
	s.Helper()
	page, err := j.History(s.Context(), q)
	check(s, err)
	return page
}

func (s *site) keys(j history.Reader, q history.Query) string {
	s.Helper()
	var keys []string
	for _, h := range s.page(j, q).Holds {
		keys = append(keys, h.Key)
	}
	return strings.Join(keys, " ")
}

var began = time.UnixMicro(time.Now().UnixMicro())

func ago(d time.Duration) time.Time { return began.Add(-d) }

func released(key string, start, length time.Duration) history.Hold {
	return history.Hold{Key: key, Token: 1, Owner: "o", Start: ago(start), End: ago(start - length), Outcome: history.Released}
}

func permutations(holds []history.Hold) (all [][]history.Hold) {
	if len(holds) == 1 {
		return [][]history.Hold{holds}
	}
	for i, first := range holds {
		for _, rest := range permutations(slices.Concat(holds[:i], holds[i+1:])) {
			all = append(all, append([]history.Hold{first}, rest...))
		}
	}
	return all
}

func testMerge(s *site) {
	j := s.open("")
	start := history.Hold{
		Start: ago(time.Minute), Outcome: history.Held, Label: "l", Client: "c", Mode: dlm.Shared, Permits: 3, TTL: time.Second, Waited: time.Hour,
	}
	end := func(outcome history.Outcome, before time.Duration, presumed bool, reason string) history.Hold {
		return history.Hold{End: ago(before * time.Second), Outcome: outcome, Presumed: presumed, Reason: reason}
	}
	forced := history.Hold{End: ago(9 * time.Second), Outcome: history.Forced, ForcedBy: "ann"}
	lateStart := history.Hold{Start: ago(59 * time.Second), Outcome: history.Held, Mode: dlm.Shared}
	status := history.Hold{End: began, ExitStatus: new(0), Reason: "note"}
	for name, c := range map[string]struct {
		records []history.Hold
		want    history.Hold
	}{
		"forced beats lost": {
			[]history.Hold{forced, end(history.Lost, 5, false, "gone"), status},
			history.Hold{End: forced.End, Outcome: history.Forced, ForcedBy: "ann", ExitStatus: new(0), Reason: "note"},
		},
		"forced beats expired": {[]history.Hold{forced, end(history.Expired, 20, false, "late")}, forced},
		"seen beats presumed":  {[]history.Hold{end(history.Expired, 1, true, "silent"), end(history.Released, 5, false, "")}, end(history.Released, 5, false, "")},
		"first end":            {[]history.Hold{end(history.Lost, 7, false, ""), end(history.Lost, 5, false, "gone")}, end(history.Lost, 7, false, "gone")},
		"presumed beats unknown": {
			[]history.Hold{end(history.Unknown, 1, false, ""), end(history.Expired, 5, true, "")}, end(history.Expired, 5, true, ""),
		},
		"first start": {[]history.Hold{lateStart}, history.Hold{Outcome: history.Held}},
	} {
		for i, records := range permutations(append(c.records, start)) {
			key := fmt.Sprint(name, i)
			for _, h := range append(records, records[0]) {
				h.Key, h.Token, h.Owner = key, 7, "l/x"
				s.write(j, h)
			}
			want := start
			want.Key, want.Token, want.Owner = key, 7, "l/x"
			want.End, want.Outcome, want.Presumed, want.Reason = c.want.End, c.want.Outcome, c.want.Presumed, c.want.Reason
			want.ForcedBy, want.ExitStatus = c.want.ForcedBy, c.want.ExitStatus
			s.equal(key, s.page(j, history.Query{Key: key}).Holds, []history.Hold{want})
		}
	}
	forced.Key, status.Key = "only forced", "only amended"
	s.write(j, forced, status)
	forced.Start, forced.StartUnknown = forced.End, true
	s.equal("ends alone", s.page(j, history.Query{Prefixes: []string{"only"}}).Holds, []history.Hold{forced})
}

// The holder, the daemon and a forcer name one owner in two ways.
func testClientSuffix(s *site) {
	j := s.open("")
	own := history.Hold{Key: "k", Owner: "ann@web/X", Start: ago(time.Hour), Outcome: history.Held}
	bound := own
	bound.Owner, bound.Client = "ann@web/X@billing", "billing"
	for token, order := range [][]history.Hold{{own, bound}, {bound, own}} {
		order[0].Token, order[1].Token, bound.Token = int64(token), int64(token), int64(token)
		s.write(j, order[0])
		s.write(j, order[1])
		check(s, j.Abandon(s.Context(), node, &history.Abandonment{Before: began, Except: map[history.ID]bool{{Key: "k", Token: bound.Token, Owner: bound.Owner}: true}}))
		s.equal("held", s.page(j, history.Query{Since: began, Holder: "x@bill"}).Holds, []history.Hold{bound})
	}
	s.equal("all", s.keys(j, history.Query{}), "k k")
}

// A client of the daemon cannot amend another's hold, whichever record comes first.
func testOtherClient(s *site) {
	j := s.open("")
	own := released("k", time.Hour, time.Minute)
	own.Owner = "job/X@billing"
	foreign := history.Hold{Key: "k", Owner: "job/X@other", End: began, ExitStatus: new(9), Reason: "no", Planned: true}
	for token, order := range [][]history.Hold{{own, foreign}, {foreign, own}} {
		for _, h := range order {
			h.Token = int64(token)
			s.write(j, h)
		}
		own.Token = int64(token)
		s.equal("the hold", s.page(j, history.Query{Limit: 1}).Holds, []history.Hold{own})
	}
}

// The time since a complete writer's last run is a gap, unless the run is live.
func testStoppedWriter(s *site) {
	j := s.open("")
	run := history.Run{From: ago(2 * time.Hour), To: ago(time.Hour), Live: true}
	gaps := func() []history.Gap {
		check(s, j.Write(s.Context(), &history.Batch{Writer: node, Since: run.From, Runs: []history.Run{run}}))
		return s.page(j, history.Query{Since: run.From}).Gaps
	}
	s.equal("live", len(gaps()), 0)
	run.Live = false
	if got := gaps(); len(got) != 1 || got[0].Kind != history.GapOffline || !got[0].From.Equal(run.To) {
		s.Errorf("gaps %+v, want one from %v", got, run.To)
	}
}

// A page bounds its gaps by joining the oldest, and leaves none out.
func testManyGaps(s *site) {
	const stored, shown = 60, 50
	batch := &history.Batch{Writer: node, Since: ago(100 * time.Hour), Gaps: map[int64]history.Gap{}}
	for i := range int64(stored) {
		to := ago(time.Duration(i) * time.Hour)
		batch.Gaps[i] = history.Gap{Kind: history.GapDropped, From: to.Add(-time.Minute), To: to, Holds: min(stored-1-i, 1)} // the oldest has no count
	}
	j := s.open("")
	check(s, j.Write(s.Context(), batch))
	gaps := s.page(j, history.Query{Since: batch.Since}).Gaps
	s.equal("the oldest", gaps[min(shown, len(gaps))-1:], []history.Gap{{Kind: history.GapDropped, From: batch.Gaps[stored-1].From, To: batch.Gaps[shown-1].To}})
}

// Retention must not end the hold of a process that could not reach the journal for a while.
func testSilentHolder(s *site) {
	j := s.open("")
	beat := &history.Batch{Writer: history.Writer{Name: "p"}, Heartbeat: ago(time.Hour)}
	beat.Holds = []history.Hold{{Key: "k", Start: ago(2 * time.Hour), TTL: time.Minute, Outcome: history.Held}}
	check(s, j.Write(s.Context(), beat))
	s.write(j, released("new", 0, 0), released("newer", -time.Second, 0))
	s.exec("UPDATE TABLE_writers SET beat = seen; UPDATE TABLE_meta SET excess = 1")
	s.prune("max_age=10m")
	beat.Holds, beat.Heartbeat = nil, began
	check(s, j.Write(s.Context(), beat))
	s.equal("lost", s.keys(j, history.Query{Lost: true}), "")
	s.equal("kept", s.keys(j, history.Query{}), "newer k")
}

// Another writer creates the tables anew, so no statement fails.
func testReplaced(s *site) {
	r, err := history.Open(s.url, nil)
	check(s, err)
	r.Start(history.Hold{Key: "k", TTL: time.Hour})
	check(s, r.Flush(s.Context()))
	s.exec("DELETE FROM TABLE_holds; UPDATE TABLE_meta SET number = 1")
	check(s, r.Close(s.Context()))
	s.equal("holds", s.keys(s.open(""), history.Query{}), "k")
}

func testQueries(s *site) {
	j := s.open("")
	var holds []history.Hold
	for i, key := range []string{"a%", "a_", `a\`, "a\x00b", "ab", "A", "a\xff\xff", "b/Kunde-Ä1", "a"} {
		holds = append(holds, released(key, time.Duration(i+1)*time.Minute, time.Second/2))
	}
	holds[0].Owner, holds[1].Client = "Web-1/xyz", "Billing"
	holds[5].Owner = "nightly_backup@vm:1/xyz"
	holds[2].Outcome, holds[3].Outcome = history.Expired, history.Forced
	holds[4].Outcome, holds[4].Planned = history.Expired, true
	// One hold in each class of durations ends at the same instant, far back.
	const instant = 100 * time.Hour
	for _, d := range []time.Duration{time.Second, time.Second + time.Microsecond, time.Minute, time.Hour, 2 * time.Hour, 17 * time.Hour, 500 * time.Hour} {
		holds = append(holds, released(d.String(), instant+d, d))
	}
	s.write(j, append(holds, history.Hold{Key: "open", Start: ago(700 * time.Hour), Outcome: history.Held})...)
	for _, c := range []struct {
		q    history.Query
		want string
	}{
		{history.Query{Key: "a"}, "a"},
		{history.Query{Key: "a\x00b"}, "a\x00b"},
		{history.Query{Key: "a%"}, "a%"},
		{history.Query{Key: "a", Prefixes: []string{"b"}}, ""},
		{history.Query{Key: "ab", Prefixes: []string{"b", "a"}}, "ab"},
		{history.Query{Prefixes: []string{"a"}}, "a% a_ a\\ a\x00b ab a\xff\xff a"},
		{history.Query{Prefixes: []string{"a_", `a\`, "a\x00", "a\xff", "A"}}, "a_ a\\ a\x00b A a\xff\xff"},
		{history.Query{Prefixes: []string{"zz", ""}, Limit: 1}, "a%"},
		{history.Query{Search: "kunde-ä"}, "b/Kunde-Ä1"},
		{history.Query{Search: "%"}, "a%"},
		{history.Query{Search: "\x00B"}, "a\x00b"},
		{history.Query{Search: "WEB"}, "a%"},
		{history.Query{Holder: "bill"}, "a_"},
		{history.Query{Holder: "kunde"}, ""},
		{history.Query{Holder: "Nightly  backup"}, "A"},
		{history.Query{Search: "nightly backup"}, "A"},
		{history.Query{Search: " "}, ""},
		{history.Query{Lost: true}, "a\\ a\x00b"},
		{history.Query{Lost: true, Key: `a\`}, `a\`},
		{history.Query{Lost: true, Prefixes: []string{"a\x00"}}, "a\x00b"},
		{history.Query{Since: ago(2 * time.Minute)}, "a% a_ open"},
		{history.Query{Since: ago(instant), Until: ago(instant)}, "1s 1.000001s 1m0s 1h0m0s 2h0m0s 17h0m0s 500h0m0s open"},
		{history.Query{Since: ago(instant - time.Microsecond), Until: ago(instant - time.Hour)}, "open"},
		{history.Query{Until: ago(instant + 17*time.Hour)}, "17h0m0s 500h0m0s open"},
	} {
		s.equal(fmt.Sprintf("%#v", c.q), s.keys(j, c.q), c.want)
	}
	for _, q := range []history.Query{{Limit: -1}, {Limit: history.MaxLimit + 1}, {After: "1.2"}, {Since: began, Until: ago(1)}} {
		if _, err := j.History(s.Context(), q); !errors.Is(err, dlm.ErrInvalid) {
			s.Errorf("%+v: %v, want ErrInvalid", q, err)
		}
	}
}

func testPaging(s *site) {
	j := s.open("")
	var holds []history.Hold
	for i := range 24 { // with equal starts and tokens, in several classes
		h := released(fmt.Sprint("k", i), time.Duration(10+i/8)*time.Hour, time.Duration(i%5)*time.Minute)
		h.Token = int64(i % 3)
		holds = append(holds, h)
	}
	s.write(j, holds...)
	want := s.page(j, history.Query{}).Holds
	s.equal("holds", len(want), len(holds))
	var got []history.Hold
	for q := (history.Query{Limit: 4}); ; {
		page := s.page(j, q)
		got = append(got, page.Holds...)
		s.equal("only the last page reaches the journal's start", len(page.Gaps) == 1, page.Next == "")
		if q.After = page.Next; q.After == "" {
			break
		}
		s.write(j, released(q.After, time.Minute, 0))
	}
	s.equal("pages", got, want)
}

func testPresumed(s *site) {
	j := s.open("")
	held := func(key string, ttl time.Duration) history.Hold {
		return history.Hold{Key: key, Start: ago(time.Hour), TTL: ttl, Outcome: history.Held}
	}
	detached, kept, planned := held("detached", time.Minute), held("kept", time.Minute), held("planned", time.Minute)
	detached.Expires, kept.Expires, planned.Expires, planned.Planned = ago(time.Minute), ago(-time.Hour), ago(time.Minute), true
	batch := &history.Batch{Writer: history.Writer{Name: "p"}, Heartbeat: ago(10 * time.Minute), Holds: []history.Hold{
		held("short", time.Minute), held("long", time.Hour), held("no-ttl", 0), held("shared", time.Minute), detached, kept, planned,
	}}
	check(s, j.Write(s.Context(), batch))
	s.write(j, held("shared", time.Minute))
	s.equal("a writer's clock does not decide", s.keys(j, history.Query{Lost: true}), "detached")

	s.exec("UPDATE TABLE_writers SET beat = seen")
	got := map[string]string{}
	for _, h := range s.page(j, history.Query{}).Holds {
		if got[h.Key] = string(h.Outcome); !h.End.IsZero() {
			got[h.Key] += fmt.Sprint(" ", h.Presumed, " ", began.Sub(h.End))
		}
	}
	s.equal("outcomes", got, map[string]string{
		"short": "expired true 9m0s", "long": "held", "no-ttl": "unknown false 10m0s", "shared": "held",
		"detached": "expired true 1m0s", "planned": "expired true 1m0s", "kept": "held",
	})
	s.equal("lost", s.keys(j, history.Query{Lost: true}), "short detached")
	s.equal("held now", s.keys(j, history.Query{Since: began}), "shared long kept")

	batch.Holds = []history.Hold{{Key: "detached", End: began, Expires: ago(-time.Hour)}}
	check(s, j.Write(s.Context(), batch))
	s.equal("lost after a heartbeat and an extension", s.keys(j, history.Query{Lost: true}), "")
}

func testGaps(s *site) {
	j := s.open("")
	gap := func(kind history.GapKind, from, to time.Duration, holds int64) history.Gap {
		return history.Gap{Kind: kind, From: ago(from * time.Hour), To: ago(to * time.Hour), Holds: holds}
	}
	write := func(w history.Writer, g history.Gap, runs ...history.Run) {
		check(s, j.Write(s.Context(), &history.Batch{Writer: w, Since: ago(10 * time.Hour), Gaps: map[int64]history.Gap{1: g}, Runs: runs}))
	}
	before, dropped := history.Gap{Kind: history.GapBefore, To: ago(10 * time.Hour)}, gap(history.GapDropped, 3, 2, 5)
	write(history.Writer{Name: "p"}, gap(history.GapDropped, 3, 2, 2))
	write(history.Writer{Name: "q"}, gap(history.GapDropped, 3, 2, 3))
	s.equal("incomplete", s.page(j, history.Query{}), history.Page{Gaps: []history.Gap{dropped, before}})

	write(node, gap(history.GapCounted, 8, 7, 1), history.Run{From: ago(10 * time.Hour), To: ago(6 * time.Hour)})
	write(node, gap(history.GapCounted, 8, 7, 40), history.Run{From: ago(4 * time.Hour), To: began, Live: true})
	write(history.Writer{Name: "replica", Durable: true}, gap(history.GapCounted, 8, 7, 39), history.Run{From: ago(7 * time.Hour), To: ago(5 * time.Hour)})
	offline, counted := gap(history.GapOffline, 5, 4, 0), gap(history.GapCounted, 8, 7, 40)
	s.equal("complete", s.page(j, history.Query{}), history.Page{Gaps: []history.Gap{dropped, offline, counted, before}, Complete: true})
	s.equal("lost", s.page(j, history.Query{Lost: true, Since: ago(9 * time.Hour)}).Gaps, []history.Gap{dropped, offline})
	s.equal("instant", s.page(j, history.Query{Since: ago(450 * time.Minute), Until: ago(450 * time.Minute)}).Gaps, []history.Gap{counted})
}

func testAbandon(s *site) {
	j := s.open("")
	held := func(key string, start time.Duration) history.Hold {
		return history.Hold{Key: key, Start: ago(start), TTL: time.Hour, Outcome: history.Held}
	}
	s.write(j, held("missed", time.Hour), held("open", time.Hour), held("later", time.Second))
	handle := held("handle", 2*time.Hour) // its end follows from its expiry
	handle.Expires = ago(-time.Hour)
	s.write(j, handle)
	position := history.Position{Index: 9, Time: began}
	replica, run := history.Writer{Name: "replica", Durable: true}, history.Run{From: ago(time.Hour), To: began}
	check(s, j.Write(s.Context(), &history.Batch{Writer: replica, Holds: []history.Hold{held("other", time.Hour)}, Position: &position, Runs: []history.Run{run}}))
	progress, err := j.Resume(s.Context(), "replica")
	check(s, err)
	s.equal("progress", progress, history.Progress{Journal: progress.Journal, Position: position, Run: run})

	a := &history.Abandonment{Before: ago(time.Minute), LastSeen: ago(5 * time.Minute), Except: map[history.ID]bool{{Key: "open"}: true}}
	check(s, j.Abandon(s.Context(), node, a))
	s.equal("held", s.keys(j, history.Query{Since: began}), "later other open handle")
	missed := held("missed", time.Hour)
	missed.Outcome, missed.End = history.Unknown, a.LastSeen
	s.equal("missed", s.page(j, history.Query{Key: "missed"}).Holds, []history.Hold{missed})
	a.Replicas = true
	check(s, j.Abandon(s.Context(), node, a))
	s.equal("held", s.keys(j, history.Query{Since: began}), "later open handle")
}

// prune takes each step with a new connection, as short-lived processes do.
func (s *site) prune(params string) (steps int) {
	for more := true; more; steps++ {
		j := s.open(params)
		var err error
		more, err = j.Prune(s.Context())
		check(s, errors.Join(err, j.Close()))
	}
	return steps
}

func testRetentionByAge(s *site) {
	j := s.open("")
	const day = 24 * time.Hour
	s.write(j, released("old", 20*day, day), released("long", 20*day, 15*day), released("new", day, 0),
		history.Hold{Key: "open", Start: ago(30 * day), Outcome: history.Held})
	check(s, j.Write(s.Context(), &history.Batch{
		Writer: history.Writer{Name: "killed"}, Heartbeat: ago(20 * day),
		Holds: []history.Hold{{Key: "killed", Start: ago(21 * day), TTL: time.Minute, Outcome: history.Held}},
		Gaps:  map[int64]history.Gap{1: {Kind: history.GapDropped, From: ago(21 * day), To: ago(20 * day)}},
	}))
	s.exec("UPDATE TABLE_writers SET beat = seen")
	s.prune("max_age=10d")
	page := s.page(j, history.Query{})
	s.equal("kept", s.keys(j, history.Query{}), "new long open")
	if len(page.Gaps) != 1 || page.Gaps[0].Kind != history.GapBefore || page.Gaps[0].To.Before(ago(10*day)) || page.Gaps[0].To.After(ago(9*day)) {
		s.Errorf("gaps %+v, want the time before ten days", page.Gaps)
	}
	s.exec("INSERT INTO TABLE_writers SELECT * FROM TABLE_writers") // fails unless the table is empty

	s.prune("max_age=100d")
	s.write(j, released("older", 50*day, 0))
	s.exec("UPDATE TABLE_meta SET pruned = 1")
	s.prune("")
	s.equal("a writer without a setting keeps the stored one", s.keys(j, history.Query{Key: "older"}), "older")
}

func testRetentionBySize(s *site) {
	j := s.open("")
	const n = 600
	holds := []history.Hold{{Key: "open", Start: ago(100 * time.Hour), Outcome: history.Held}}
	for i := range n {
		holds = append(holds, released(fmt.Sprintf("%0500d", i), time.Duration(n-i)*time.Minute, 0))
	}
	s.write(j, holds...)
	if steps := s.prune("max_size=1MB"); steps < 3 {
		s.Errorf("pruned in %d steps", steps)
	}
	page := s.page(j, history.Query{Limit: history.MaxLimit})
	kept := len(page.Holds) - 1
	if kept < n/4 || kept > n*2/3 {
		s.Fatalf("kept %d of %d holds of about 2.5 KB", kept, n)
	}
	s.equal("the oldest ones", []string{page.Holds[kept-1].Key, page.Holds[kept].Key}, []string{holds[n-kept+1].Key, "open"})
	s.equal("gaps", page.Gaps, []history.Gap{{Kind: history.GapBefore, To: holds[n-kept].End.Add(time.Microsecond)}})
}

func testFormat(s *site) {
	loc, err := history.Parse(s.url, nil)
	check(s, err)
	for range 2 {
		if _, err := loc.Open(s.Context(), history.ReadOnly); !errors.Is(err, history.ErrNoJournal) {
			s.Fatalf("reading a missing journal: %v", err)
		}
	}
	j := s.open("")
	s.write(j, released("k", time.Hour, 0))
	s.exec("UPDATE TABLE_meta SET version = 2")
	errs := []error{j.Write(s.Context(), &history.Batch{Holds: []history.Hold{released("x", time.Hour, 0)}})}
	check(s, j.Close())
	before, _ := os.ReadFile(loc.File) // PostgreSQL has none
	for _, access := range []history.Access{history.ReadOnly, history.ReadWrite} {
		_, err := loc.Open(s.Context(), access)
		errs = append(errs, err)
	}
	for _, err := range errs {
		if !errors.Is(err, history.ErrNewerFormat) || !strings.Contains(err.Error(), "upgrade dlm") {
			s.Errorf("newer format: %v", err)
		}
	}
	after, _ := os.ReadFile(loc.File)
	s.equal("the file is unchanged", slices.Equal(before, after), true)
	s.exec("UPDATE TABLE_meta SET version = 1")
	s.equal("holds", s.keys(s.open(""), history.Query{}), "k")
}

// Eight writers create the journal at once, and all report the same holds in different orders.
func testFirstUse(s *site) {
	const writers, holds = 8, 20
	var wg sync.WaitGroup
	for w := range writers {
		wg.Go(func() {
			r, err := history.Open(s.url, nil)
			if err != nil {
				s.Error(err)
				return
			}
			for i := range holds {
				r.End(released(fmt.Sprint((i+3*w)%holds), time.Hour, time.Minute))
			}
			r.End(released(fmt.Sprint("writer", w), time.Hour, time.Minute))
			if err := r.Close(context.Background()); err != nil || r.Stats().Failures > 0 {
				s.Errorf("Close: %v, %+v", err, r.Stats())
			}
		})
	}
	wg.Wait()
	j, err := history.OpenReader(s.Context(), s.url)
	check(s, err)
	defer j.Close()
	s.equal("holds", len(s.page(j, history.Query{}).Holds), holds+writers)
}
