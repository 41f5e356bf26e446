package dashboard

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm/history"
)

// fakeJournal answers every query with the same page, and records it.
type fakeJournal struct {
	page  history.Page
	err   error
	delay time.Duration

	mu      sync.Mutex
	queries []history.Query
}

func (j *fakeJournal) History(ctx context.Context, q history.Query) (history.Page, error) {
	j.mu.Lock()
	j.queries = append(j.queries, q)
	j.mu.Unlock()
	select {
	case <-time.After(j.delay):
		return j.page, j.err
	case <-ctx.Done():
		return history.Page{}, ctx.Err()
	}
}

// asked returns the queries since its last call.
func (j *fakeJournal) asked() (queries []history.Query) {
	j.mu.Lock()
	defer j.mu.Unlock()
	queries, j.queries = j.queries, nil
	return queries
}

func query[T any](f *fixture, path string) (res journalResponse[T]) {
	f.t.Helper()
	w := f.request(path)
	want(f, w.Code, http.StatusOK)
	want(f, json.Unmarshal(w.Body.Bytes(), &res), nil)
	return res
}

var journalPaths = []string{"history", "losses", "charts"}

func TestHistoryQuery(t *testing.T) {
	run(t, func(f *fixture) {
		f.request("history?key=k&search=Web&lost=1&after=next&since=2026-01-31T04:12:00%2B01:00&until=2026-01-31T03:12:00Z")
		at := time.Date(2026, 1, 31, 3, 12, 0, 0, time.UTC)
		expected := history.Query{Key: "k", Search: "Web", Lost: true, After: "next", Since: at, Until: at.Add(time.Minute - 1), Limit: pageSize}
		want(f, fmt.Sprint(f.journal.asked()), fmt.Sprint([]history.Query{expected}))
	})
}

func TestPeriodIncludesItsLastUnit(t *testing.T) {
	for until, end := range map[string]string{
		"14:29:00Z": "14:29:59.999", "19:59:00%2B05:30": "14:29:59.999", "14:29:30Z": "14:29:30.999", "14:29:00.5Z": "14:29:00.999",
	} {
		for _, path := range []string{"history", "charts"} {
			run(t, func(f *fixture) {
				f.request(path + "?until=2026-01-31T" + until)
				want(f, f.journal.asked()[0].Until.Format("15:04:05.000"), end)
			})
		}
	}
}

func TestHistoryScope(t *testing.T) {
	run(t, func(f *fixture) {
		f.journal.page = history.Page{Gaps: []history.Gap{{Kind: history.GapDropped, Holds: 7}}}
		for _, path := range journalPaths {
			f.client = "ops"
			f.request(path)
			want(f, len(f.journal.asked()[0].Prefixes), 0)
			f.client = "team"
			f.request(path)
			want(f, fmt.Sprint(f.journal.asked()[0].Prefixes), "[b/ z/]")
			want(f, f.request(path+"?prefix=a/").Code, http.StatusOK)
			want(f, f.request(path+"?key=a/1").Code, http.StatusForbidden)
			want(f, len(f.journal.asked()), 0)
		}
		want(f, query[historyView](f, "history?prefix=b/").Data.Gaps[0].Holds, 0)
		f.client = "ops"
		want(f, query[historyView](f, "history?prefix=b/").Data.Gaps[0].Holds, 7)
	})
}

func TestMissingAndBrokenJournal(t *testing.T) {
	type response = journalResponse[struct{}]
	for _, path := range journalPaths {
		run(t, func(f *fixture) {
			f.journal.err = fmt.Errorf("old daemon: %w", errors.ErrUnsupported)
			want(f, query[struct{}](f, path), response{})
			advance(resultLifetime)
			f.journal.err = errors.New("bad record a/1")
			want(f, query[struct{}](f, path), response{Enabled: true, Error: "bad record a/1"})
			f.client = "team"
			want(f, query[struct{}](f, path), response{Enabled: true, Error: "only clients with access to all keys see the cause"})
			f.journal.err = nil
			advance(resultLifetime)
			want(f, query[struct{}](f, path).Data != nil, true)

			d := New(Config{Backend: f})
			defer d.Close()
			f.api = d.API()
			want(f, query[struct{}](f, path), response{})
		})
	}
}

func TestTabsShareJournalQueries(t *testing.T) {
	for _, err := range []error{nil, errors.New("broken")} {
		run(t, func(f *fixture) {
			f.journal.err = err
			for range 10 * resultLifetime / time.Second {
				for _, path := range slices.Repeat(journalPaths, 3) {
					f.request(path)
				}
				advance(time.Second)
			}
			want(f, len(f.journal.asked()), 10*len(journalPaths))
		})
	}
}

func TestSlowJournal(t *testing.T) {
	run(t, func(f *fixture) {
		f.claim("k", "holder")
		f.journal.delay = time.Hour
		var tabs sync.WaitGroup
		responses, start := make([]*httptest.ResponseRecorder, 20), time.Now()
		for i := range responses {
			tabs.Go(func() { responses[i] = f.request(fmt.Sprint("history?search=", i/2)) })
		}
		advance(time.Second)
		want(f, len(f.journal.asked()), maxJournalQueries)
		want(f, f.keys(""), "k")
		want(f, get[keyView](f, "key?key=k").Data.HolderCount, 1)
		want(f, time.Since(start), time.Second)
		tabs.Wait()
		want(f, time.Since(start), journalTimeout)
		for _, w := range responses {
			want(f, w.Body.String(), `{"enabled":true,"error":"no response within 10s","data":null}`+"\n")
		}

		// A slow query runs for at most a fifth of the time.
		f.journal.asked()
		f.journal.delay = 2 * time.Second
		f.request("history")
		advance(restFactor*f.journal.delay - 1)
		f.request("history")
		want(f, len(f.journal.asked()), 1)
	})
}

func TestJournalCache(t *testing.T) {
	run(t, func(f *fixture) {
		cache := newJournalCache(&f.journal)
		for i := range 2 * maxResults {
			cache.read(f.t.Context(), "ops", history.Query{Limit: i})
		}
		want(f, len(cache.entries), maxResults)

		// A tab that closes does not fail the others.
		f.journal.delay = 2 * time.Second
		ctx, cancel := context.WithTimeout(f.t.Context(), time.Second)
		defer cancel()
		want(f, cache.read(ctx, "ops", history.Query{Key: "k"}).err != nil, true)
		want(f, cache.read(f.t.Context(), "ops", history.Query{Key: "k"}).err, nil)
	})
}

func TestGapsBetweenHolds(t *testing.T) {
	run(t, func(f *fixture) {
		at := time.UnixMilli
		f.journal.page = history.Page{
			Holds: []history.Hold{{Start: at(80)}, {Start: at(10)}},
			Gaps: []history.Gap{
				{Kind: history.GapCounted, From: at(75), To: at(90), Holds: 1},
				{Kind: history.GapCounted, From: at(60), To: at(70), Holds: 2},
				{Kind: history.GapOffline, From: at(40), To: at(50)},
				{Kind: history.GapCounted, From: at(20), To: at(30), Holds: 3},
				{Kind: history.GapBefore, To: at(10)},
			},
		}
		want(f, fmt.Sprint(query[historyView](f, "history").Data.Gaps),
			"[{counted 75 90 1 1 0} {counted 20 70 2 5 1} {offline 40 50 1 0 1} {before 0 10 1 0 2}]")
	})
}

func TestLossesAreSortedByTheirEnd(t *testing.T) {
	run(t, func(f *fixture) {
		for i := range int64(listedLosses + 1) {
			f.journal.page.Holds = append(f.journal.page.Holds, history.Hold{Token: i, Start: time.Unix(-i, 0), End: time.Unix(i, 0)})
		}
		losses := query[lossesView](f, "losses").Data
		want(f, [3]int{losses.Count, len(losses.Latest), int(losses.Latest[0].Token)}, [3]int{listedLosses + 1, listedLosses, listedLosses})
		q := f.journal.asked()[0]
		want(f, q.Lost && time.Since(q.Since) == lossPeriod, true)
	})
}

func TestCharts(t *testing.T) {
	run(t, func(f *fixture) {
		now := time.Now()
		f.journal.page.Holds = []history.Hold{
			{Outcome: history.Held, Start: now},
			{Outcome: history.Forced, Start: now, End: now, StartUnknown: true},
			{Outcome: history.Unknown, Start: now, End: now},
			{Outcome: history.Expired, Start: now, End: now, Presumed: true, Waited: 10*time.Millisecond - 1},
			{Outcome: history.Released, Start: now, End: now.Add(-time.Second), Waited: 10 * time.Millisecond},
			{Outcome: history.Forced, Start: now, End: now.Add(time.Minute), Waited: 2 * time.Hour},
		}
		describe := func(h histogramView) string {
			return fmt.Sprint(firstViews(h.Bars, len(buckets), func(b barView) int { return b.Count }), h.Count, h.Median, h.P95, h.Max)
		}
		charts := query[chartsView](f, "charts").Data
		want(f, describe(charts.Waits), "[3 1 0 0 0 0 0 1] 5 9 7200000 7200000")
		want(f, describe(charts.Holds), "[1 0 0 0 0 1 0 0] 2 0 60000 60000")
	})
}
