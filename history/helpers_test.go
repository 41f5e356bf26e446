package history_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/history"
	_ "github.com/go-dlm/dlm/history/sqlitejournal"
)

// rig is a SQLite journal in virtual time.
type rig struct {
	*testing.T
	loc   *history.Location
	began time.Time
}

func inBubble(t *testing.T, test func(*rig)) {
	t.Helper()
	loc, err := history.Parse("sqlite://"+filepath.Join(t.TempDir(), "history.db")+"?rate=1", nil)
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) { test(&rig{t, loc, time.Now()}) })
}

func (r *rig) check(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// recorder is a recorder whose connection to the journal can fail.
type recorder struct {
	*history.Recorder
	fault atomic.Pointer[func(context.Context) error]
	// skip leaves holds out of the writes, to keep a test fast.
	skip      func(history.Hold) bool
	writes    atomic.Int64
	slowPrune atomic.Bool
}

type faultyJournal struct {
	history.Journal
	rec *recorder
}

func (j faultyJournal) Write(ctx context.Context, b *history.Batch) error {
	if err := j.rec.inject(ctx); err != nil {
		return err
	}
	j.rec.writes.Add(1)
	batch := *b
	if j.rec.skip != nil {
		batch.Holds = slices.DeleteFunc(slices.Clone(b.Holds), j.rec.skip)
	}
	return j.Journal.Write(ctx, &batch)
}

func (j faultyJournal) Prune(ctx context.Context) (bool, error) {
	if j.rec.slowPrune.Load() {
		return false, hang(ctx)
	}
	return j.Journal.Prune(ctx)
}

func (rec *recorder) inject(ctx context.Context) error {
	if fault := rec.fault.Load(); fault != nil {
		return (*fault)(ctx)
	}
	return nil
}

var errDown = errors.New("down")

func down(context.Context) error { return errDown }

func hang(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func (rec *recorder) fail(fault func(context.Context) error) { rec.fault.Store(&fault) }

func (rec *recorder) heal() { rec.fault.Store(nil) }

// kill ends the recorder without a further write.
func (rec *recorder) kill() {
	synctest.Wait()
	rec.fail(down)
	_ = rec.Close(context.Background()) // it fails as intended
}

func (r *rig) recorder(opts *history.Options) *recorder { return r.faultyRecorder(opts, nil) }

func (r *rig) faultyRecorder(opts *history.Options, fault func(context.Context) error) *recorder {
	rec, loc := &recorder{}, *r.loc
	if fault != nil {
		rec.fail(fault)
	}
	loc.Open = func(ctx context.Context, access history.Access) (history.Journal, error) {
		if access == history.ReadWrite {
			if err := rec.inject(ctx); err != nil {
				return nil, err
			}
		}
		j, err := r.loc.Open(ctx, access)
		return faultyJournal{j, rec}, err
	}
	rec.Recorder = history.NewRecorder(&loc, opts)
	r.Cleanup(rec.kill)
	return rec
}

// page reads the journal as another process would, once the recorders rest.
func (r *rig) page(q history.Query) history.Page {
	r.Helper()
	synctest.Wait()
	j, err := r.loc.Open(r.Context(), history.ReadOnly)
	r.check(err)
	defer j.Close()
	page, err := j.History(r.Context(), q)
	r.check(err)
	return page
}

func (r *rig) at(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.Sub(r.began).Round(10 * time.Millisecond).String()
}

// wantHolds compares the holds, in the form "KEY START-END OUTCOME (REASON)". A ? marks a presumed outcome.
func (r *rig) wantHolds(q history.Query, want ...string) {
	r.Helper()
	var got []string
	for _, h := range r.page(q).Holds {
		line := fmt.Sprintf("%s %s-%s %s", h.Key, r.at(h.Start), r.at(h.End), h.Outcome)
		if h.Presumed {
			line += "?"
		}
		if h.ForcedBy != "" {
			line += " by " + h.ForcedBy
		}
		if reason, _, _ := strings.Cut(h.Reason, ":"); reason != "" {
			line += " (" + reason + ")"
		}
		got = append(got, line)
	}
	if !slices.Equal(got, want) {
		r.Errorf("holds:\n got %q\nwant %q", got, want)
	}
}

// wantGaps compares the gaps since the test began, in the form "KIND FROM-TO HOLDS".
func (r *rig) wantGaps(want ...string) {
	r.Helper()
	var got []string
	for _, g := range r.page(history.Query{Since: r.began, Limit: history.MaxLimit}).Gaps {
		got = append(got, fmt.Sprintf("%s %s-%s %d", g.Kind, r.at(g.From), r.at(g.To), g.Holds))
	}
	if !slices.Equal(got, want) {
		r.Errorf("gaps:\n got %q\nwant %q", got, want)
	}
}

var all history.Query

func key(key string) history.Query { return history.Query{Key: key} }

func hold(key string, token int) history.Hold {
	return history.Hold{Key: key, Token: int64(token), Owner: "o", TTL: time.Minute, Start: time.Now()}
}

func ended(h history.Hold, outcome history.Outcome) history.Hold {
	h.End, h.Outcome = time.Now(), outcome
	return h
}
