package remotelock_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
)

// fixedJournal pages through holds that are in order.
type fixedJournal struct {
	history.Page
	err      error
	keysFail bool // queries for one key fail
}

func (j fixedJournal) History(_ context.Context, q history.Query) (history.Page, error) {
	page := j.Page
	if j.keysFail && q.Key != "" {
		return history.Page{}, errors.New("busy")
	}
	page.Holds = slices.DeleteFunc(slices.Clone(page.Holds), func(h history.Hold) bool {
		return q.Lost && !h.Abnormal() || !h.End.IsZero() && h.End.Before(q.Since)
	})
	if after, err := history.ParseCursor(q.After); err == nil {
		page.Holds = slices.DeleteFunc(page.Holds, func(h history.Hold) bool { return !h.Start.Before(after.Start) })
	}
	if q.Limit > 0 && len(page.Holds) > q.Limit {
		page.Holds, page.Next = page.Holds[:q.Limit], history.Cursor(page.Holds[q.Limit-1])
	}
	return page, j.err
}

func clientOf(t *testing.T, addrs ...string) *remotelock.Backend {
	b, err := remotelock.New(t.Context(), addrs, &remotelock.Options{Timeout: daemontest.Patience})
	daemontest.Must(t, err)
	t.Cleanup(func() { b.Close() })
	return b
}

func withJournals(t *testing.T, journals ...history.Reader) *remotelock.Backend {
	var addrs []string
	for _, j := range journals {
		addrs = append(addrs, daemontest.Start(t, server.Config{History: j}).Addr)
	}
	return clientOf(t, addrs...)
}

func second(n int64) time.Time { return time.Unix(n, 0) }

func TestHistoryKeepsAllFields(t *testing.T) {
	t.Parallel()
	want := history.Page{
		Holds: []history.Hold{{
			Key: "k", Token: 1, Owner: "l/r@c", Label: "l", Client: "c", Mode: 1, Permits: 2, TTL: 3, Waited: 4, Start: second(5), End: second(6),
			StartUnknown: true, Expires: second(7), Outcome: history.Forced, Presumed: true, Planned: true,
			Reason: "r", ForcedBy: "f", ExitStatus: new(0),
		}},
		Gaps: []history.Gap{{Kind: history.GapCounted, From: second(1), To: second(2), Holds: 3}, {Kind: history.GapBefore, To: second(1)}},
		Next: "next", Complete: true,
	}
	if got, err := withJournals(t, fixedJournal{Page: want}).History(t.Context(), history.Query{}); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}

func TestHistoryOfSeveralNodes(t *testing.T) {
	t.Parallel()
	hold := func(n int64, outcome history.Outcome) history.Hold {
		return history.Hold{Key: "k", Token: n, Start: second(n), Outcome: outcome}
	}
	offline := func(from, to int64) []history.Gap {
		return []history.Gap{{Kind: history.GapOffline, From: second(from), To: second(to)}}
	}
	a := history.Page{Holds: []history.Hold{hold(9, history.Held), hold(8, history.Released), hold(2, history.Unknown)}, Gaps: offline(3, 7)}
	b := history.Page{
		Holds: []history.Hold{hold(5, history.Forced), hold(4, history.Released), hold(2, history.Expired), hold(1, history.Released)}, Gaps: offline(6, 10),
	}
	for complete, wantGaps := range map[bool]string{true: "6-7", false: "3-7 6-10"} {
		a.Complete, b.Complete = complete, complete
		client := withJournals(t, fixedJournal{Page: a}, fixedJournal{Page: b}, fixedJournal{err: errors.New("disk full")}, nil)
		for _, limit := range []int{0, 1, 2, 4} {
			var holds, gaps []string
			for q := (history.Query{Limit: limit}); ; {
				page, err := client.History(t.Context(), q)
				if err != nil || page.Complete != complete || limit > 0 && len(page.Holds) > limit {
					t.Fatalf("limit %d: got %+v, %v", limit, page, err)
				}
				for _, h := range page.Holds {
					holds = append(holds, fmt.Sprint(h.Token, " ", h.Outcome))
				}
				for _, g := range page.Gaps {
					gaps = append(gaps, fmt.Sprintf("%d-%d", g.From.Unix(), g.To.Unix()))
				}
				if q.After = page.Next; q.After == "" {
					break
				}
			}
			slices.Sort(gaps)
			got := strings.Join(holds, ", ") + "; " + strings.Join(slices.Compact(gaps), " ")
			if want := "9 held, 8 released, 5 forced, 4 released, 2 expired, 1 released; " + wantGaps; got != want {
				t.Errorf("limit %d: got %s, want %s", limit, got, want)
			}
		}
	}
}

// One node has missed the end of a hold. The other has it, and so finds no match.
func TestHistoryDropsWhatAnotherNodeDisproves(t *testing.T) {
	t.Parallel()
	hold := func(outcome history.Outcome, end time.Time, presumed bool) []history.Hold {
		return []history.Hold{{Key: "k", Token: 1, Start: second(1), End: end, Outcome: outcome, Presumed: presumed}}
	}
	before, offline := history.Gap{Kind: history.GapBefore, To: second(0)}, history.Gap{Kind: history.GapOffline, From: second(2), To: second(9)}
	released, at5 := hold(history.Released, second(3), false), history.Query{Since: second(5), Until: second(5)}
	for name, tt := range map[string]struct {
		stale, other []history.Hold
		q            history.Query
		keysFail     bool
		holds        int
		staleGap     bool
	}{
		"presumed expiry":       {stale: hold(history.Expired, second(7), true), other: released, q: history.Query{Lost: true}},
		"unknown end":           {stale: hold(history.Unknown, second(7), false), other: released, q: at5},
		"held":                  {stale: hold(history.Held, time.Time{}, false), other: released, q: at5},
		"not known to the rest": {stale: hold(history.Expired, second(7), true), q: history.Query{Lost: true}, holds: 1},
		"cannot be checked":     {stale: hold(history.Held, time.Time{}, false), other: released, q: at5, keysFail: true, holds: 1, staleGap: true},
	} {
		page, err := withJournals(t,
			fixedJournal{Page: history.Page{Holds: tt.stale, Gaps: []history.Gap{offline, before}, Complete: true}},
			fixedJournal{Page: history.Page{Holds: tt.other, Gaps: []history.Gap{before}, Complete: true}, keysFail: tt.keysFail},
		).History(t.Context(), tt.q)
		if err != nil || len(page.Holds) != tt.holds || slices.Contains(page.Gaps, offline) != tt.staleGap {
			t.Errorf("%s: got %+v, %v", name, page, err)
		}
	}
}

// Neither an older daemon nor a failing journal makes the client leave the node.
func TestHistoryFailureKeepsTheConnection(t *testing.T) {
	t.Parallel()
	node := daemontest.Start(t, server.Config{History: fixedJournal{err: errors.New("disk full")}})
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: node.Addr})
	proxy.Transport = &http.Transport{DisableKeepAlives: true}
	var older atomic.Bool
	var greetings atomic.Int32
	front := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/Info") {
			greetings.Add(1)
		}
		if older.Load() && strings.Contains(r.URL.Path, "History") {
			http.NotFound(w, r)
		} else {
			proxy.ServeHTTP(w, r)
		}
	}))
	front.Config.Protocols = new(http.Protocols)
	front.Config.Protocols.SetUnencryptedHTTP2(true)
	front.Start()
	t.Cleanup(front.Close)
	b := clientOf(t, front.Listener.Addr().String())

	_, err := b.History(t.Context(), history.Query{})
	daemontest.WantText(t, fmt.Sprint(err), "cannot read the journal: disk full")
	older.Store(true)
	_, err = b.History(t.Context(), history.Query{})
	daemontest.WantError(t, err, errors.ErrUnsupported, "upgrade")
	daemontest.WantError(t, b.ReportHold(t.Context(), history.Hold{Key: "k", Owner: "o", Token: 1}), errors.ErrUnsupported, "upgrade")

	before := greetings.Load()
	_, err = b.Inspect(t.Context(), "k")
	if daemontest.Must(t, err); greetings.Load() != before {
		t.Error("the client has connected again")
	}
}
