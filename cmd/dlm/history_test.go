package main

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/history"
)

var historyNow = time.Date(2026, 12, 26, 3, 30, 0, 0, time.FixedZone("CET", 3600))

func minutesAgo(n int) time.Time { return historyNow.Add(-time.Duration(n) * time.Minute).UTC() }

type readerFunc func(history.Query) history.Page

func (f readerFunc) History(_ context.Context, q history.Query) (history.Page, error) {
	return f(q), nil
}

// showHistory returns the output of dlm history at historyNow.
func showHistory(t *testing.T, r readerFunc, line ...string) string {
	t.Helper()
	var out strings.Builder
	var opts historyOptions
	a, flags := &app{Main: &Main{Out: &out, Err: &out}, args: line}, pflag.NewFlagSet("", pflag.ContinueOnError)
	opts.define(flags)
	if err := flags.Parse(line); err != nil {
		t.Fatal(err)
	}
	q, err := opts.query(a, flags.Args(), historyNow)
	if err == nil {
		err = a.showHistory(t.Context(), r, &opts, q, historyNow)
	}
	if err != nil {
		t.Fatalf("%q: %v", line, err)
	}
	return out.String()
}

func always(page history.Page) readerFunc { return func(history.Query) history.Page { return page } }

func TestHistoryTable(t *testing.T) {
	t.Parallel()
	page := history.Page{
		Holds: []history.Hold{
			{Key: "a", Token: 6, Owner: "h:6", Permits: 3, Start: minutesAgo(1), Outcome: history.Held},
			{Key: "a b", Token: 5, Owner: "h:5", Mode: dlm.Shared, Start: minutesAgo(4), End: minutesAgo(2), Waited: time.Second, Outcome: history.Released, ExitStatus: new(0)},
			{Key: "a", Token: 4, Owner: "h:4", Start: minutesAgo(6), End: minutesAgo(5), Outcome: history.Expired, Presumed: true},
			{Key: "a", Token: 3, Owner: "h:3", Start: minutesAgo(8), End: minutesAgo(7), Outcome: history.Forced, ForcedBy: "ann@h", ExitStatus: new(79)},
			{Key: "a", Token: 2, Owner: "h:2", Start: minutesAgo(10), End: minutesAgo(9), Outcome: history.Lost, Reason: "session"},
			{Key: "a", Token: 1, Owner: "h:1", Start: minutesAgo(12), End: minutesAgo(11), Outcome: history.Unknown},
		},
		Gaps: []history.Gap{{Kind: history.GapCounted, From: minutesAgo(4), To: minutesAgo(3), Holds: 70}, {Kind: history.GapBefore, To: minutesAgo(20)}},
		Next: "more",
	}
	want := `Holds since 2026-12-26 01:30:00 +01:00

START                       DURATION  EXIT  OUTCOME             KEY    HOLDER  MODE       TOKEN  WAITED  REASON
2026-12-26 03:29:00 +01:00  1m0s      -     held                a      h:6     permit(3)  6      0s      -
2026-12-26 03:26:00 +01:00  2m0s      0     released            "a b"  h:5     shared     5      1s      -
2026-12-26 03:24:00 +01:00  ~1m0s     ?     expired (presumed)  a      h:4     exclusive  4      0s      -
2026-12-26 03:22:00 +01:00  1m0s      79    forced              a      h:3     exclusive  3      0s      forced by ann@h
2026-12-26 03:20:00 +01:00  1m0s      ?     lost                a      h:2     exclusive  2      0s      session
2026-12-26 03:18:00 +01:00  >1m0s     ?     unknown             a      h:1     exclusive  1      0s      -

Gap from 2026-12-26 03:26:00 +01:00 to 2026-12-26 03:27:00 +01:00: short, released holds were counted instead of listed (70, of all keys).
Gap until 2026-12-26 03:10:00 +01:00: the journal did not exist yet, or has deleted its records.
There are earlier holds; raise --limit to see them.
This journal has only the holds of programs that write to it.
`
	if got := showHistory(t, always(page), "--since=2h", "--limit=6"); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
	page.Holds = page.Holds[3:4]
	want = `{"holds":[{"key":"a","token":"3","owner":"h:3","label":"","mode":"exclusive","permits":0,"ttl_ms":0,"waited_ms":0,` +
		`"start":"2026-12-26T03:22:00+01:00","end":"2026-12-26T03:23:00+01:00","duration_ms":60000,"outcome":"forced","presumed":false,` +
		`"forced_by":"ann@h","exit_status":79}],"gaps":[{"kind":"counted","from":"2026-12-26T03:26:00+01:00","to":"2026-12-26T03:27:00+01:00",` +
		`"holds":70},{"kind":"before","to":"2026-12-26T03:10:00+01:00","holds":0}],"complete":false,"more":true}` + "\n"
	if got := showHistory(t, always(page), "--json", "--limit=1"); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}

func TestOutcomeAndExitCodeFitTheScreen(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("x", 200)
	h := history.Hold{Key: long, Owner: long, ForcedBy: long, Reason: long, Start: minutesAgo(1e6), End: minutesAgo(1), ExitStatus: new(137)}
	h.Outcome, h.Presumed = history.Released, true
	unseen := h
	unseen.StartUnknown = true
	lines := strings.Split(showHistory(t, always(history.Page{Holds: []history.Hold{h, unseen}})), "\n")
	for _, line := range lines[1:3] {
		if !strings.Contains(line[:100], "137   released (presumed) ") {
			t.Errorf("the first 100 columns are %q", line[:100])
		}
	}
}

func TestHistorySaysNobodyOnlyWithProof(t *testing.T) {
	t.Parallel()
	gaps := []history.Gap{{Kind: history.GapOffline, From: minutesAgo(60), To: minutesAgo(5)}}
	for _, c := range []struct {
		page       history.Page
		flag, want string
	}{
		{history.Page{Complete: true}, "--lost=false", "Nobody held k."},
		{history.Page{Complete: true}, "--lost", "No hold matches."},
		{history.Page{Complete: true}, "--holder=x", "No hold matches."},
		{history.Page{Complete: true, Gaps: gaps}, "--lost=false", "No recorded hold matches.\n\nGap from"},
		{history.Page{}, "--lost=false", "No recorded hold matches.\n\nThis journal has only"},
	} {
		want := "Holds from 2026-12-26 03:12:00 +01:00 to 2026-12-26 03:12:59 +01:00\n\n" + c.want
		if got := showHistory(t, always(c.page), "k", "--at=03:12", c.flag); !strings.HasPrefix(got, want) {
			t.Errorf("%+v, %s: got %q, want %q", c.page, c.flag, got, want)
		}
	}
}

func TestHistoryShowsEarlierHold(t *testing.T) {
	t.Parallel()
	earlier := history.Hold{Key: "k", Token: 7, Owner: "before", Start: minutesAgo(60), End: minutesAgo(50), Outcome: history.Released}
	r := readerFunc(func(q history.Query) (page history.Page) {
		if q.Key == "k" && q.Since.Before(earlier.End) && q.Until.After(earlier.Start) {
			page.Holds = []history.Hold{{Key: "k", Token: 8, Start: minutesAgo(58), End: minutesAgo(57), Outcome: history.Released}, earlier}
			page.Holds = page.Holds[:min(q.Limit, 2)]
		}
		return page
	})
	if _, hint, _ := strings.Cut(showHistory(t, r, "k", "--at=03:12"), "The nearest earlier hold:"); !strings.Contains(hint, "02:30:00") {
		t.Errorf("the hint is %q", hint)
	}
	if got := showHistory(t, r, "k", "--at=03:12", "--json"); !strings.Contains(got, `"holds":[],`) || !strings.Contains(got, `"earlier":{"key":"k","token":"7"`) {
		t.Errorf("got %s", got)
	}
}

func TestHistoryWarnsOfIgnoredZone(t *testing.T) {
	t.Parallel()
	for tz, want := range map[string]bool{"CET-1CEST": true, "Bad/Zone": true, "UTC+1": true, "": false, ":UTC": false, "UTC0": false} {
		if got := isIgnoredZone(tz, time.UTC); got != want {
			t.Errorf("TZ=%s: got %v, want %v", tz, got, want)
		}
	}
	if isIgnoredZone("CET", historyNow.Location()) {
		t.Error("a zone that was loaded counts as ignored")
	}
}

func TestHistoryQuery(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]history.Query{
		"k --at 03:12":                 {Key: "k", Since: minutesAgo(18), Until: minutesAgo(17).Add(-1), Limit: 100},
		"ago --since 2h":               {Key: "ago", Since: minutesAgo(120), Limit: 100},
		"--since 03:00 --until 04:00":  {Since: minutesAgo(30), Until: minutesAgo(-31).Add(-1), Limit: 100},
		"--until yesterday --limit 7":  {Until: minutesAgo(210).Add(-1), Limit: 7},
		"--prefix a,b --prefix c":      {Prefixes: []string{"a,b", "c"}, Limit: 100},
		"--lost --holder w3 --limit 0": {Lost: true, Holder: "w3", Limit: history.MaxLimit},
	} {
		var got history.Query
		showHistory(t, func(q history.Query) history.Page {
			got = q
			return history.Page{Holds: make([]history.Hold, 1)}
		}, strings.Fields(line)...)
		if got.Since, got.Until = got.Since.UTC(), got.Until.UTC(); fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s: got %+v, want %+v", line, got, want)
		}
	}
}

func TestHistoryJoinsPages(t *testing.T) {
	t.Parallel()
	const total = 2500
	r := readerFunc(func(q history.Query) history.Page {
		page := history.Page{Gaps: []history.Gap{{Kind: history.GapBefore, To: minutesAgo(1)}}}
		token, _ := strconv.Atoi(q.After)
		for token < total && len(page.Holds) < min(q.Limit, history.MaxLimit) {
			token++
			page.Holds = append(page.Holds, history.Hold{Token: int64(token)})
		}
		if token < total {
			page.Next = strconv.Itoa(token)
		}
		return page
	})
	for limit, want := range map[string]int{"0": total, "1001": 1001} {
		var got historyJSON
		if err := json.Unmarshal([]byte(showHistory(t, r, "--json", "--limit", limit)), &got); err != nil {
			t.Fatal(err)
		}
		if len(got.Holds) != want || got.Holds[want-1].Token != strconv.Itoa(want) || len(got.Gaps) != 1 || got.More != (want < total) {
			t.Errorf("--limit %s: %d holds, gaps %v, more %v", limit, len(got.Holds), got.Gaps, got.More)
		}
	}
}

func TestHistoryEscapesText(t *testing.T) {
	t.Parallel()
	const text = "\x1b[2J\u009b\u202e\tx\ny"
	r := always(history.Page{
		Holds: []history.Hold{
			{Key: text, Owner: text, Label: text, Client: text, Outcome: text, Reason: text, ForcedBy: text},
			{Key: "redis://u:S3CRET@host"},
		},
		Gaps: []history.Gap{{Kind: text}},
	})
	for _, flag := range []string{"--json=false", "--json"} {
		if got := showHistory(t, r, flag); strings.ContainsAny(got, "\x1b\u009b\u202e\t") || strings.Contains(got, "\ny") || strings.Contains(got, "S3CRET") {
			t.Errorf("%s: got %q", flag, got)
		}
	}
}

func TestHistoryUsage(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{
		"--at noonish":          `--at is "noonish": write a time such as 03:12`,
		"--since=":              `--since is ""`,
		"--at 2199-01-01":       "in the future",
		"--at 1h --since 2h":    "cannot be combined",
		"--since 1h --until 2h": "before --since",
		"--since 2h ago":        "--since '2h ago'",
		"k --since=2 hours ago": "--since '2 hours ago'",
		"--at yesterday 03:12":  "--at 'yesterday 03:12'",
		"a b":                   "got 2 keys",
		"a --prefix b":          "cannot be combined",
		"--limit -1":            "at least 0",
		"\xff":                  "not valid UTF-8",
	} {
		if code, out, msg := call(t.Context(), nil, strings.Fields("history "+line)...); code != 64 || out != "" || !isMessage(msg, want) {
			t.Errorf("%s: exit code %d, want 64 and %q: %s%s", line, code, want, out, msg)
		}
	}
}
