package dashboard_test

import (
	"context"
	"crypto/sha256"
	"encoding/base32"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/daemon/access"
	"github.com/go-dlm/dlm/internal/dashboard"
)

// sampleSite is a dashboard over a fixed store and journal, with states that are slow
// to reach on real ones. The screenshots in docs/ show it: run TestBrowser with
// -screenshots, and copy the desktop versions of locks, key and history-dark.
type sampleSite struct {
	driver.Backend // unused
	url            string
	now            time.Time
	keys           []driver.KeyInfo // sorted
	holds          []history.Hold   // latest start first
	gaps           []history.Gap

	storeDown, journalDown atomic.Bool
}

func (*sampleSite) Properties() driver.Properties { return driver.Properties{} }

const invoiceKey = "billing/customer-1042/invoice"

func (s *sampleSite) Inspect(context.Context, string) (driver.KeyInfo, error) {
	return driver.KeyInfo{}, errors.ErrUnsupported
}

func (s *sampleSite) List(context.Context, string, string, int) ([]driver.KeyInfo, error) {
	if s.storeDown.Load() {
		return nil, errors.New("connection refused")
	}
	return s.keys, nil
}

func (s *sampleSite) History(_ context.Context, q history.Query) (history.Page, error) {
	if s.journalDown.Load() {
		return history.Page{}, errors.New("disk I/O error")
	}
	outside := func(from, to time.Time) bool {
		return !q.Until.IsZero() && from.After(q.Until) || !to.IsZero() && to.Before(q.Since)
	}
	holds := slices.DeleteFunc(slices.Clone(s.holds), func(h history.Hold) bool {
		return q.Key != "" && h.Key != q.Key || q.Lost && !h.Abnormal() || outside(h.Start, h.End) ||
			!strings.Contains(strings.ToLower(h.Key+" "+h.Owner), strings.ToLower(q.Search))
	})
	skip, _ := strconv.Atoi(q.After) // 0 on the first page
	page := history.Page{Holds: holds[skip:], Complete: true}
	if len(page.Holds) > q.Limit {
		page.Holds, page.Next = page.Holds[:q.Limit], strconv.Itoa(skip+q.Limit)
		q.Since = page.Holds[q.Limit-1].Start
	}
	page.Gaps = slices.DeleteFunc(slices.Clone(s.gaps), func(g history.Gap) bool { return outside(g.From, g.To) })
	return page, nil
}

func (s *sampleSite) ago(minutes float64) time.Time {
	return s.now.Add(-time.Duration(minutes * float64(time.Minute)))
}

func ownerOf(label string) string {
	sum := sha256.Sum256([]byte(label))
	return label + "/" + base32.StdEncoding.EncodeToString(sum[:])[:26]
}

// addHold takes times in minutes before now. An end of 0 means that the key is held.
func (s *sampleSite) addHold(key, label string, start, end float64, h history.Hold) {
	h.Key, h.Owner, h.Label, h.Start, h.Permits = key, ownerOf(label), label, s.ago(start), max(h.Permits, 1)
	h.Token = h.Start.UnixMicro()
	if end > 0 {
		h.End = s.ago(end)
	}
	s.holds = append(s.holds, h)
}

// addKey adds a key in use. The labels beyond its limit wait.
func (s *sampleSite) addKey(key string, limit int, minutes float64, labels ...string) {
	info := driver.KeyInfo{Key: key, Limit: limit}
	for i, label := range labels {
		start := minutes / float64(i+1)
		age := s.now.Sub(s.ago(start))
		if i >= limit {
			info.Waiters = append(info.Waiters, driver.WaiterInfo{Owner: ownerOf(label), Waiting: age})
			continue
		}
		s.addHold(key, label, start, 0, history.Hold{Outcome: history.Held, Permits: limit})
		info.Holders = append(info.Holders, driver.HolderInfo{
			Owner: ownerOf(label), Token: s.ago(start).UnixMicro(), TTL: 30 * time.Second, Held: age, Remaining: 30*time.Second - age%(9*time.Second),
		})
	}
	s.keys = append(s.keys, info)
}

func newSampleSite() *sampleSite {
	s := &sampleSite{now: time.Now()}
	s.addKey(invoiceKey, 1, 9.3, "billing-2:4107", "billing-1:3922", "billing-3:518")
	s.addKey("video/transcode", 3, 4.6, "media-1:311", "media-2:874", "media-3:402", "media-4:96")
	s.addKey("leader/scheduler", 1, 1583, "scheduler-1:812")
	s.addKey("deploy/production", 1, 2.1, "ci-4:18233")
	s.addHold(invoiceKey, "billing-1:3870", 31.4, 17.2, history.Hold{Outcome: history.Forced, ForcedBy: "ops (dashboard)", Waited: 4200 * time.Millisecond})
	s.addHold(invoiceKey, "billing-3:466", 47.1, 38.6, history.Hold{Outcome: history.Released, ExitStatus: new(0), Waited: 81 * time.Second})
	s.addHold(invoiceKey, "billing-2:3981", 88.7, 76.3, history.Hold{Outcome: history.Expired, Presumed: true, Waited: 3 * time.Millisecond})
	s.addHold(invoiceKey, "billing-1:3544", 104.2, 97.9, history.Hold{Outcome: history.Released, ExitStatus: new(1), Waited: 2 * time.Millisecond})
	s.addHold("backup/postgres", "db-1:2290", 310.5, 262.2, history.Hold{Outcome: history.Lost, Reason: "session ended"})
	s.addHold("catalog/index", "api-1:771", 400, 399, history.Hold{Outcome: history.Unknown})
	s.addHold("catalog/export", "cron-1:640", 420, 415, history.Hold{Outcome: history.Expired, Planned: true})
	s.addHold("catalog/import", "api-2:761", 2000, 2000, history.Hold{Outcome: history.Forced, StartUnknown: true})
	for i := range 70 {
		start, held := 12+7.3*float64(i), float64(1+i*i%37*(1+i%5*i))/2000
		s.addHold("mail/digest", fmt.Sprintf("mail-%d:%d", 1+i%2, 1502+i), start, start-held,
			history.Hold{Outcome: history.Released, Waited: time.Duration(1+i*i%23*(i%4*i/3)) * time.Millisecond})
	}
	s.gaps = []history.Gap{{Kind: history.GapOffline, From: s.ago(68), To: s.ago(56)}, {Kind: history.GapBefore, To: s.ago(2900)}}
	return s
}

// serveSample starts the dashboard. The site's data must not change afterwards.
func (f fixture) serveSample(s *sampleSite) *sampleSite {
	slices.SortFunc(s.keys, func(a, b driver.KeyInfo) int { return strings.Compare(a.Key, b.Key) })
	slices.SortFunc(s.holds, func(a, b history.Hold) int { return b.Start.Compare(a.Start) })
	auth, err := access.NewAuthenticator("", access.DefaultLimits())
	f.Must(err)
	d := dashboard.New(dashboard.Config{Backend: s, Store: "raft", History: s})
	f.Cleanup(d.Close)
	mux, api := http.NewServeMux(), d.API()
	mux.Handle(dashboard.AssetsPath, dashboard.Assets())
	mux.HandleFunc(dashboard.APIPath, func(w http.ResponseWriter, r *http.Request) {
		client, _ := auth.Authenticate(r) // everyone is anonymous
		api.ServeHTTP(w, r.WithContext(access.NewContext(r.Context(), client)))
	})
	server := httptest.NewServer(mux)
	f.Cleanup(server.Close)
	s.url = server.URL + dashboard.AssetsPath
	return s
}
