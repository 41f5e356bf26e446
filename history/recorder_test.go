package history_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/locktest"
)

func TestUnusedRecorderCreatesNothing(t *testing.T) {
	inBubble(t, func(r *rig) {
		rec := r.recorder(nil)
		time.Sleep(time.Hour)
		r.check(rec.Close(r.Context()))
		if _, err := os.Stat(r.loc.File); !errors.Is(err, os.ErrNotExist) {
			r.Errorf("Stat: %v", err)
		}
	})
}

func TestKilledHolder(t *testing.T) {
	for _, ttl := range []time.Duration{time.Second, 2 * time.Second, time.Minute} {
		t.Run(ttl.String(), func(t *testing.T) {
			inBubble(t, func(r *rig) {
				rec, h := r.recorder(nil), hold("k", 1)
				h.TTL = ttl
				rec.Start(h)
				r.wantHolds(all, "k 0s- held") // no time has passed
				for range 4 {
					time.Sleep(ttl * 3 / 7)
					r.wantHolds(all, "k 0s- held")
				}
				rec.kill()
				killed := time.Now()
				time.Sleep(ttl + time.Microsecond)
				got := r.page(history.Query{Lost: true}).Holds
				if len(got) != 1 || got[0].Outcome != history.Expired || !got[0].Presumed || got[0].End.Before(killed.Add(ttl*2/3)) {
					r.Errorf("one TTL after the kill at %v: %+v", killed, got)
				}
			})
		})
	}
}

func TestHeartbeatsEndWithTheLastHold(t *testing.T) {
	inBubble(t, func(r *rig) {
		rec, h := r.recorder(nil), hold("k", 1)
		rec.Start(h)
		time.Sleep(11 * time.Second)
		rec.End(ended(h, history.Released))
		time.Sleep(time.Hour)
		if n := rec.writes.Load(); n != 4 {
			r.Errorf("%d writes, want the start, two heartbeats and the end", n)
		}
	})
}

func TestAmend(t *testing.T) {
	inBubble(t, func(r *rig) {
		rec := r.recorder(nil)
		for token, order := range []string{"ase", "sae", "sea", "sfefa"} {
			h := hold("k", token)
			for _, step := range order {
				switch step {
				case 's':
					rec.Start(h)
				case 'e':
					rec.End(ended(h, history.Released))
				case 'a':
					rec.Amend(history.Hold{Key: "k", Token: h.Token, Owner: "o", ExitStatus: new(3)})
				case 'f':
					r.check(rec.Flush(r.Context()))
				}
			}
			page, err := rec.History(r.Context(), all)
			r.check(err)
			if got := page.Holds[0]; got.Token != h.Token || got.Outcome != history.Released || got.ExitStatus == nil || *got.ExitStatus != 3 {
				r.Errorf("%s: %+v", order, got)
			}
		}
	})
}

// burst is the number of holds that the rig's rate lists at once.
const burst = 20

func TestRate(t *testing.T) {
	inBubble(t, func(r *rig) {
		rec := r.recorder(nil)
		r.check(rec.Flush(r.Context()))
		short := func(from, to int) {
			for i := from; i < to; i++ {
				h := hold("short", i)
				rec.Start(h)
				rec.End(ended(h, history.Released))
			}
		}
		synctest.Wait()
		short(0, 1000)
		long, open, lost := hold("long", 1), hold("open", 1), hold("lost", 1)
		rec.Start(long)
		rec.Start(open)
		rec.Start(lost)
		rec.End(ended(lost, history.Lost))
		time.Sleep(time.Second)
		rec.End(ended(long, history.Released))
		time.Sleep(time.Second)
		short(1000, 1100)
		r.check(rec.Flush(r.Context()))

		r.wantHolds(history.Query{Prefixes: []string{"l", "o"}}, "open 0s- held", "lost 0s-0s lost", "long 0s-1s released")
		r.wantGaps("counted 0s-2s 1078")
		if listed := len(r.page(key("short")).Holds); listed != burst+2 || rec.Stats().Counted != 1078 {
			r.Errorf("%d listed, %+v", listed, rec.Stats())
		}
		time.Sleep(2 * time.Minute)
		short(2000, 2000+burst+1)
		r.check(rec.Flush(r.Context()))
		r.wantGaps("counted 2m2s-2m2s 1", "counted 0s-2s 1078")
	})
}

func TestFullBuffer(t *testing.T) {
	inBubble(t, func(r *rig) {
		var warnings atomic.Int64
		rec := r.recorder(&history.Options{OnError: func(error) { warnings.Add(1) }})
		rec.skip = func(h history.Hold) bool { return h.Key == "filler" }
		missed := hold("missed", 1)
		rec.Start(missed)
		rec.Start(hold("open", 1))
		r.check(rec.Flush(r.Context()))
		rec.fail(down)
		time.Sleep(10 * time.Second)

		const capacity = 20_000
		short := hold("short", 1)
		rec.Start(short)
		rec.End(ended(short, history.Released))
		for i := range capacity + 5 {
			rec.End(ended(hold("filler", i), history.Released))
		}
		rec.End(ended(missed, history.Released))
		rec.End(ended(hold("lost", 1), history.Lost))
		if s := rec.Stats(); !errors.Is(s.Err, errDown) || s.Buffered != capacity || s.Dropped != 8 || warnings.Load() != 1 {
			r.Errorf("%+v, %d warnings", s, warnings.Load())
		}
		rec.heal()
		time.Sleep(5 * time.Second)
		r.wantHolds(all, "lost 10s-10s lost", "open 0s- held", "missed 0s-0s unknown")
		r.wantGaps("dropped 0s-10s 8")
		if s := rec.Stats(); s.Err != nil || s.Buffered != 0 {
			r.Errorf("%+v", s)
		}
	})
}

func TestFailingJournalCostsNoLock(t *testing.T) {
	for name, fault := range map[string]func(context.Context) error{"down": down, "hanging": hang} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(r *rig) {
				rec := r.recorder(nil)
				m := locktest.New(r.T, &dlm.LockConfig{Observer: rec})
				r.check(rec.Flush(r.Context()))
				rec.Gap(history.Gap{Kind: history.GapOffline, From: r.began, To: r.began})
				r.check(rec.Flush(r.Context()))
				rec.fail(fault)
				l, err := m.TryLock(r.Context(), "k", time.Second)
				r.check(err)
				time.Sleep(time.Minute)
				r.check(l.Release(r.Context()))
				if took := time.Since(r.began); took != time.Minute {
					r.Errorf("took %v", took)
				}
				page, err := rec.History(r.Context(), all)
				if err != nil || len(page.Holds) != 0 || page.Gaps[0].Kind != history.GapDropped || !page.Gaps[0].From.Equal(r.began) {
					r.Errorf("History: %+v, %v", page, err)
				}
				rec.heal()
				time.Sleep(time.Minute)
				r.wantHolds(all, "k 0s-1m0s released")
				r.wantGaps("offline 0s-0s 0")
			})
		})
	}
}

func TestCloseEndsWithItsContext(t *testing.T) {
	inBubble(t, func(r *rig) {
		stuck := make(chan struct{})
		defer close(stuck)
		rec := r.faultyRecorder(nil, func(context.Context) error { <-stuck; return errDown })
		rec.Start(hold("k", 1))
		ctx, cancel := context.WithTimeout(r.Context(), time.Second)
		defer cancel()
		if err := rec.Close(ctx); !errors.Is(err, context.DeadlineExceeded) || time.Since(r.began) != time.Second {
			r.Errorf("Close: %v after %v", err, time.Since(r.began))
		}
		if _, err := rec.History(r.Context(), all); !errors.Is(err, dlm.ErrClosed) {
			r.Errorf("History: %v", err)
		}
	})
}

func TestPruningYieldsToClose(t *testing.T) {
	inBubble(t, func(r *rig) {
		rec, h := r.recorder(nil), hold("k", 1)
		rec.slowPrune.Store(true)
		rec.Start(h)
		time.Sleep(time.Second)
		rec.End(ended(h, history.Released))
		ctx, cancel := context.WithTimeout(r.Context(), time.Second)
		defer cancel()
		r.check(rec.Close(ctx))
		r.wantHolds(all, "k 0s-1s released")
	})
}

func TestReplacedJournalGetsTheOpenHolds(t *testing.T) {
	for _, opts := range []*history.Options{nil, node} {
		inBubble(t, func(r *rig) {
			rec := r.recorder(opts)
			rec.Start(hold("k", 1))
			time.Sleep(time.Second)
			r.check(os.RemoveAll(filepath.Dir(r.loc.File)))
			time.Sleep(2 * history.MaxHeartbeat)
			r.wantHolds(history.Query{Since: time.Now()}, "k 0s- held")
		})
	}
}

func TestShortLivedWritersPrune(t *testing.T) {
	inBubble(t, func(r *rig) {
		for day := range 3 {
			rec := r.recorder(nil)
			rec.End(ended(hold("k", day), history.Released))
			r.check(rec.Close(r.Context()))
			time.Sleep(20 * 24 * time.Hour)
		}
		r.wantHolds(all, "k 960h0m0s-960h0m0s released", "k 480h0m0s-480h0m0s released")
		r.wantGaps("before -240h0m0s 0")
	})
}

func TestParse(t *testing.T) {
	env := func(name string) (string, bool) { return map[string]string{"HOME": "/home/ann"}[name], name == "HOME" }
	for url, want := range map[string]string{
		"/a/h.db":                        "sqlite at /a/h.db",
		" '~/h.db' ":                     "sqlite at /home/ann/h.db",
		"sqlite://":                      "sqlite at /home/ann/.local/state/dlm/history.db",
		"sqlite:///h?max_size=1.5gb":     "sqlite at /h",
		"sqlite:///h?max_size=512":       "parameter max_size",
		"sqlite:///h?max_age=30":         "parameter max_age",
		"sqlite:///h?rate=0":             "parameter rate",
		"sqlite:///h?maxage=1d":          "unknown parameter",
		"redis://u:secret@h":             "a journal is a SQLite file or a PostgreSQL or MySQL database",
		"u:secret@h:5432":                "a journal is a SQLite file or a PostgreSQL or MySQL database",
		"sqlite://u:secret@h/history.db": "the path must be absolute",
		"":                               "the URL is empty",
	} {
		loc, err := history.Parse(url, env)
		if err == nil && loc.String() != want {
			t.Errorf("%q: %v, want %s", url, loc, want)
		}
		if err != nil && (!errors.Is(err, dlm.ErrInvalid) || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret")) {
			t.Errorf("%q: %v, want %s", url, err, want)
		}
	}
}

// BenchmarkCounted records holds above the rate.
func BenchmarkCounted(b *testing.B) {
	rec, err := history.Open("sqlite://"+b.TempDir()+"/history.db?rate=1", nil)
	if err != nil {
		b.Fatal(err)
	}
	defer rec.Close(context.Background())
	h := history.Hold{Key: "orders/customer-1042", Owner: "web-1:4711/6JQ2ZKXG3TLN5WYHBVDCMRAP7E", Start: time.Now(), End: time.Now()}
	b.ReportAllocs()
	for b.Loop() {
		h.Token++
		rec.Start(h)
		rec.End(h)
	}
}
