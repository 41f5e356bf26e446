package server_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/internal/daemon/tracker"
)

type readerFunc func(context.Context, history.Query) (history.Page, error)

func (f readerFunc) History(ctx context.Context, q history.Query) (history.Page, error) {
	return f(ctx, q)
}

const queryMethod = "HistoryService/Query"

func TestHistoryIsScopedToTheClient(t *testing.T) {
	t.Parallel()
	f := start(t, server.Config{
		// The page repeats the query.
		History: readerFunc(func(_ context.Context, q history.Query) (history.Page, error) {
			if q.Search != "" {
				return history.Page{}, errors.New("bad row secret/1")
			}
			return history.Page{
				Holds: []history.Hold{{Key: q.Key, Owner: "o@billing", Reason: fmt.Sprint(q.Prefixes)}},
				Gaps:  []history.Gap{{Kind: history.GapCounted, Holds: 42}},
			}, nil
		}),
		Findings: func() []driver.Finding { return []driver.Finding{{Check: server.JournalCheck, Detail: "secret/1"}} },
	}, client("ops", "permissions: [read]", `prefixes: [""]`), client("billing", "permissions: [read]", "prefixes: [a/, b/]"),
		client("worker", "permissions: [acquire]", `prefixes: [""]`))
	for _, tt := range []struct {
		client, query string
		status        int
		phrases       []string
	}{
		{"ops", `{}`, 200, []string{`"reason":"[]"`, `"holds":"42"`, `"owner":"o@billing"`}},
		{"ops", `{"search":"x"}`, 503, []string{"secret/1"}},
		{"ops", `{"limit":1001}`, 400, []string{"limit is 1001"}},
		{"billing", `{"after":"x"}`, 400, []string{"malformed cursor"}},
		{"ops", `{"holder":"` + strings.Repeat("x", 513) + `"}`, 400, []string{"holder has 513 bytes"}},
		{"ops", `{"prefixes":[` + strings.Repeat(`"x",`, 64) + `"x"]}`, 400, []string{"65 entries"}},
		{"billing", `{}`, 200, []string{`"reason":"[a/ b/]"`, `"holds":"0"`, `"owner":"o"`}},
		{"billing", `{"prefixes":["a/1","b","c"]}`, 200, []string{`"reason":"[a/1 b/]"`}},
		{"billing", `{"key":"a/1"}`, 200, []string{`"key":"a/1"`, `"holds":"0"`}},
		{"billing", `{"key":"c"}`, 403, nil},
		{"billing", `{"prefixes":["c"]}`, 403, []string{"may read no key"}},
		{"billing", `{"search":"x"}`, 503, []string{"cannot read the journal"}},
		{"worker", `{}`, 403, []string{"lacks"}},
		{"nobody", `{}`, 401, nil},
	} {
		r := f.post(queryMethod, tt.query, as(tt.client)...).want(t, tt.status, tt.phrases...)
		if tt.client != "ops" && strings.Contains(r.body, "secret") {
			t.Errorf("%s reads %s", tt.client, r.body)
		}
	}
	f.post("DriverService/Check", `{}`, as("ops")...).want(t, 200, "secret/1")
	if r := f.post("DriverService/Check", `{}`, as("billing")...).want(t, 200); strings.Contains(r.body, "secret") {
		t.Errorf("billing reads %s", r.body)
	}
}

func TestStuckQueriesAreBoundedAndCostNoLock(t *testing.T) {
	t.Parallel()
	var running, finished atomic.Int32
	resume, all := make(chan struct{}), []string{"permissions: [read, acquire]", `prefixes: [""]`}
	f := start(t, server.Config{History: readerFunc(func(context.Context, history.Query) (history.Page, error) {
		if count := running.Add(1); count > 2 {
			t.Errorf("%d queries run at once", count)
		}
		<-resume
		running.Add(-1)
		finished.Add(1)
		return history.Page{}, nil
	})}, client("a", all...), client("b", all...), client("c", all...))
	var queries sync.WaitGroup
	for _, name := range []string{"a", "a", "b", "b", "c", "c"} {
		queries.Go(func() { f.post(queryMethod, `{}`, as(name)...) })
	}
	daemontest.Eventually(t, "two queries", func() bool { return running.Load() >= 2 })
	b := f.connect("a")
	must(t, f.extend(b, f.grant(b, request("k", "o"))))
	close(resume)
	if queries.Wait(); finished.Load() < 2 {
		t.Errorf("%d queries finished", finished.Load())
	}
}

// lastRecord is a tracker.Sink.
type lastRecord struct {
	atomic.Pointer[history.Hold]
	plannedKeys sync.Map
}

func (r *lastRecord) Start(h history.Hold) { r.Store(&h) }
func (r *lastRecord) End(h history.Hold)   { r.Store(&h) }

func (r *lastRecord) Amend(h history.Hold) {
	r.Store(&h)
	if h.Planned {
		r.plannedKeys.Store(h.Key, true)
	}
}

func (r *lastRecord) planned(key string) bool {
	_, ok := r.plannedKeys.Load(key)
	return ok
}

func startTracked(t *testing.T, clients ...string) (*fixture, *lastRecord) {
	f, last, file := &fixture{t: t}, new(lastRecord), ""
	if len(clients) > 0 {
		file = daemontest.File(t, strings.Join(clients, ""))
	}
	backend := tracker.Wrap(daemontest.Memory(t, time.Hour), last)
	t.Cleanup(func() { backend.Close() })
	f.Server = daemontest.Start(t, server.Config{Backend: backend, Auth: daemontest.Auth(t, file)})
	return f, last
}

func TestReportIsBoundToTheClient(t *testing.T) {
	t.Parallel()
	f, last := startTracked(t, client("a", "permissions: [acquire]", "prefixes: [k]"), client("b", "permissions: [acquire]", "prefixes: [k]"))
	a := f.connect("a")
	lease := f.grant(a, request("k", "o"))
	report := history.Hold{Key: "k", Owner: "o", Token: lease.Token, ExitStatus: new(0), Reason: "two\nlines" + strings.Repeat("é", 200)}
	must(t, a.ReportHold(t.Context(), report))
	if h := last.Load(); h.Owner != "o@a" || h.Token != lease.Token || *h.ExitStatus != 0 || h.Reason != "two lines"+strings.Repeat("é", 123) {
		t.Errorf("recorded %+v", h)
	}
	report.Owner = "o@a"
	must(t, f.connect("b").ReportHold(t.Context(), report))
	if h := last.Load(); h.Owner != "o@a@b" {
		t.Errorf("another client amended the hold of %q", h.Owner)
	}
	report.Key = "other"
	wantError(t, a.ReportHold(t.Context(), report), remotelock.ErrPermissionDenied)
	f.post("HistoryService/Report", `{"key":"k","owner":"o"}`, as("a")...).want(t, 400, "token is missing")
	f.post(queryMethod, `{}`, as("a")...).want(t, 403)
}

func TestForcedBy(t *testing.T) {
	t.Parallel()
	ops := []string{client("ops", "permissions: [acquire, force, read]", `prefixes: [""]`)}
	for _, tt := range []struct {
		clients     []string
		label, want string
	}{
		{nil, "", "127.0.0.1"}, {nil, `ann@\u001bhost`, "127.0.0.1 (ann@ host)"}, {ops, "", "ops"}, {ops, "ann@host", "ops (ann@host)"},
	} {
		f, last := startTracked(t, tt.clients...)
		f.post("TryLock", lockK, as("ops")...).want(t, 200)
		f.post("ForceRelease", `{"key":"k","label":"`+tt.label+`"}`, as("ops")...).want(t, 200)
		if h := last.Load(); h.Outcome != history.Forced || h.ForcedBy != tt.want {
			t.Errorf("recorded %+v, want forced by %q", h, tt.want)
		}
		f.post(queryMethod, `{}`, as("ops")...).want(t, 501, "journal is off")
	}
}
