package dashboard

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/daemon/access"
	"github.com/go-dlm/dlm/memlock"
)

// fixture is a dashboard over a store in memory, whose listings it counts and disturbs.
type fixture struct {
	*memlock.Backend
	t      *testing.T
	api    http.Handler
	auth   *access.Authenticator
	client string // "ops", or "team" with the prefixes b/ and z/

	lists, delay atomic.Int64
	broken       atomic.Bool
	journal      fakeJournal
}

func (f *fixture) List(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error) {
	f.lists.Add(1)
	time.Sleep(time.Duration(f.delay.Load()))
	if f.broken.Load() {
		return nil, errors.New("bad record a/1")
	}
	return f.Backend.List(ctx, prefix, after, limit)
}

func run(t *testing.T, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f, file := &fixture{t: t, client: "ops"}, filepath.Join(t.TempDir(), "clients")
		const clients = "ops: {token-sha256: %s}\nteam: {token-sha256: %s, prefixes: [b/, z/]}"
		err := os.WriteFile(file, fmt.Appendf(nil, clients, access.HashToken("ops"), access.HashToken("team")), 0o600)
		want(f, err, nil)
		f.auth, err = access.NewAuthenticator(file, access.DefaultLimits())
		want(f, err, nil)
		f.Backend, err = memlock.New(memlock.NewStore(), nil)
		want(f, err, nil)
		d := New(Config{Backend: f, History: &f.journal})
		defer d.Close()
		f.api = d.API()
		test(f)
	})
}

func want[T comparable](f *fixture, got, expected T) {
	f.t.Helper()
	if got != expected {
		f.t.Fatalf("got %+v, want %+v", got, expected)
	}
}

func (f *fixture) request(path string) *httptest.ResponseRecorder {
	w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(f.t.Context(), http.MethodGet, APIPath+path, nil)
	r.Header.Set("Authorization", "Bearer "+f.client)
	client, err := f.auth.Authenticate(r)
	want(f, err, nil)
	f.api.ServeHTTP(w, r.WithContext(access.NewContext(r.Context(), client)))
	return w
}

func get[T any](f *fixture, path string) (res response[T]) {
	f.t.Helper()
	w := f.request(path)
	want(f, w.Code, http.StatusOK)
	want(f, json.Unmarshal(w.Body.Bytes(), &res), nil)
	return res
}

func (f *fixture) list(query string) response[listView] { return get[listView](f, "locks?"+query) }

func (f *fixture) keys(query string) string {
	return strings.Join(firstViews(f.list(query).Data.Rows, pageSize, func(r rowView) string { return r.Key }), " ")
}

// claim takes the key or joins its queue.
func (f *fixture) claim(key, owner string) driver.Lease {
	lease, err := f.Acquire(f.t.Context(), driver.Request{Key: key, Owner: owner, TTL: time.Hour, Limit: 1, Enqueue: true})
	want(f, err == nil || errors.Is(err, driver.ErrHeld), true)
	return lease
}

func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func TestOrderSearchAndScope(t *testing.T) {
	run(t, func(f *fixture) {
		for _, key := range []string{"z/1", "a/1", "b/2", "b/1"} {
			f.claim(key, "holder")
			advance(time.Second)
		}
		f.claim("a/1", "waiter")
		want(f, f.keys(""), "a/1 z/1 b/2 b/1")
		want(f, f.keys("sort=held"), "z/1 a/1 b/2 b/1")
		want(f, f.keys("sort=key&page=9223372036854775807"), "a/1 b/1 b/2 z/1")
		want(f, f.keys("prefix=b"), "b/2 b/1")
		want(f, f.list("").Data.Waiters, 1)
		want(f, f.list("").Data.LongestHold, 4000)
		f.client = "team"
		want(f, f.keys(""), "z/1 b/2 b/1")
		want(f, f.keys("prefix=a"), "")
		want(f, f.list("").Data.Waiters, 0)
	})
}

func TestBadQueries(t *testing.T) {
	run(t, func(f *fixture) {
		for _, path := range []string{
			"locks?page=0", "locks?page=x", "locks?sort=x", "locks?prefix=%ff", "locks?search=%ff", "key", "key?key=" + strings.Repeat("k", 513),
			"history?key=", "history?search=%ff", "history?after=%ff", "losses?prefix=%ff", "history?since=yesterday", "charts?until=0001-01-01T00:00:00Z",
			"history?since=2026-01-02T00:00:00Z&until=2026-01-01T00:00:00Z",
		} {
			want(f, f.request(path).Code, http.StatusBadRequest)
		}
		want(f, f.lists.Load(), 0)
		want(f, len(f.journal.asked()), 0)
	})
}

func TestSearch(t *testing.T) {
	run(t, func(f *fixture) {
		const random = "/QQDBQQQQQQQQQQQQQQQQQQQQQ7"
		f.claim("billing/customer-1042/invoice", "Ärger-1"+random+"@app")
		f.claim("b/1", "db-1"+random)
		f.claim("b/1", "Mailer_EU"+random)
		for text, keys := range map[string]string{
			"customer-1042": "billing/customer-1042/invoice",
			"INVOICE":       "billing/customer-1042/invoice",
			"ärger-1@APP":   "billing/customer-1042/invoice",
			"DB":            "b/1",
			"mailer":        "b/1",
			"db-1" + random: "b/1",
			"%":             "",
		} {
			want(f, f.keys("search="+url.QueryEscape(text)), keys)
		}
		want(f, *f.list("search=mailer").Data.Rows[0].Match, matchView{Role: "waiter", Owner: "Mailer_EU" + random})
		want(f, *f.list("search=mailer+eu").Data.Rows[0].Match, matchView{Role: "waiter", Owner: "Mailer_EU" + random})
		want(f, f.keys("search=1&prefix=b/"), "b/1")
		f.client = "team"
		want(f, f.keys("search=customer"), "")
	})
}

func TestSemaphoresAreNotExclusive(t *testing.T) {
	run(t, func(f *fixture) {
		var first driver.Lease
		for i := range 4 {
			lease, err := f.Acquire(f.t.Context(), driver.Request{Key: "k", Owner: fmt.Sprint(i), TTL: time.Hour, Limit: 2, Enqueue: true})
			want(f, errors.Is(err, driver.ErrHeld), i >= 2)
			first = cmp.Or(first, lease)
		}
		want(f, f.list("").Data.Rows[0].Oldest.Mode, "semaphore")
		want(f, f.Release(f.t.Context(), first), nil)
		advance(sampleInterval)
		key := get[keyView](f, "key?key=k").Data
		want(f, [3]string{key.Holders[0].Mode, key.Waiters[0].Mode, key.History[0].Mode}, [3]string{"semaphore", "semaphore", "semaphore"})

		f.journal.page.Holds = []history.Hold{{Permits: 2}, {Permits: 1}, {Permits: 0}, {Mode: driver.Shared}}
		modes := firstViews(query[historyView](f, "history").Data.Holds, pageSize, func(h holdView) string { return h.Mode })
		want(f, strings.Join(modes, ","), "semaphore,exclusive,,shared")
	})
}

func TestTenTabsCostAsMuchAsOne(t *testing.T) {
	for _, tabs := range []int{1, 10} {
		run(t, func(f *fixture) {
			for i := range 10 * tabs {
				f.list(fmt.Sprint("prefix=", i%tabs))
				get[keyView](f, fmt.Sprint("key?key=", i%tabs))
				advance(time.Second / time.Duration(tabs))
			}
			want(f, f.lists.Load(), 11)
			advance(linger)
			f.lists.Store(0)
			advance(time.Hour)
			want(f, f.lists.Load(), 0)
			f.claim("k", "holder")
			want(f, f.keys(""), "k")
		})
	}
}

func TestSlowAndBrokenStore(t *testing.T) {
	run(t, func(f *fixture) {
		f.claim("b/1", "holder")
		f.delay.Store(int64(4 * time.Second))
		want(f, f.list("").Loaded, false)
		advance(21 * time.Second) // listings run from 0s to 4s, from 5s to 9s, and from 25s
		want(f, f.list("").status, status{Client: "ops", Loaded: true, Age: 15_000})
		want(f, f.lists.Load(), 2)

		f.delay.Store(int64(readTimeout))
		f.broken.Store(true)
		advance(11 * time.Second)
		want(f, f.list("").Stale, true)
		f.delay.Store(0)
		advance(readTimeout)
		want(f, f.list("").Error, "bad record a/1")
		f.client = "team"
		want(f, f.list("").Error, "only clients with access to all keys see the cause")
		want(f, f.keys(""), "b/1")

		f.broken.Store(false)
		advance(sampleInterval)
		want(f, f.list("").status, status{Client: "team", Loaded: true})
		want(f, len(get[keyView](f, "key?key=b/1").Data.History), 0)
	})
}

func TestTimeline(t *testing.T) {
	run(t, func(f *fixture) {
		f.list("")
		for i := range maxTimeline + 1 {
			leases := []driver.Lease{f.claim("k", fmt.Sprint(i)), f.claim("k2", "other")}
			advance(sampleInterval)
			for _, lease := range leases {
				want(f, f.Release(t.Context(), lease), nil)
			}
		}
		advance(sampleInterval)
		history, now := get[keyView](f, "key?key=k").Data.History, time.Now().UnixMilli()
		want(f, len(history), maxTimeline)
		want(f, history[0].Owner+" "+history[1].Owner, "50 49")
		want(f, [2]int64{history[0].LastSeen, history[0].GoneBy}, [2]int64{now - 1000, now})
	})
}

func TestKeysBeyondTheSample(t *testing.T) {
	run(t, func(f *fixture) {
		for i := range maxKeys - 1 {
			f.claim(fmt.Sprint("c/", i), "holder")
		}
		f.claim("z/1", "holder")
		want(f, f.list("sort=key").Data.Truncated, false)
		extra := f.claim("b/1", "holder")
		advance(sampleInterval)
		want(f, f.list("sort=key").Data.Truncated, true)
		want(f, f.list("search=/1").Data.Truncated, true)
		want(f, f.keys("search=z/"), "z/1")
		want(f, f.keys("search=c/9999"), "c/9999") // the last of the sample
		f.client = "team"
		want(f, f.keys("sort=key"), "b/1 z/1")
		want(f, f.list("").Data.Truncated, false)
		want(f, get[keyView](f, "key?key=z/1").Data.HolderCount, 1)
		for i := range maxPrefixPollers {
			f.list(fmt.Sprint("prefix=z/", i))
		}
		want(f, f.list("prefix=z/x").Error, errTooManyPrefixes.Error())

		// Dropping out of the sample was no hand-over.
		want(f, f.Release(t.Context(), extra), nil)
		advance(sampleInterval)
		want(f, len(get[keyView](f, "key?key=z/1").Data.History), 0)
	})
}
