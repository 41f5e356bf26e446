package daemon

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/go-dlm/dlm/backends/raftlock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/internal/policy"
	"github.com/go-dlm/dlm/internal/sqlitefile"
)

const (
	// journalPatience is how long a journal that hangs delays the start or the exit.
	journalPatience = 2 * time.Second
	// syncTimeout is how long a query waits for the node to catch up with the leader.
	syncTimeout = 2 * time.Second
)

// journal is the daemon's recorder. Its holds have owners as the store has them, with
// the client's name.
type journal struct {
	*history.Recorder
}

// openJournal starts the recorder, which opens the journal in the background. nodeID is
// empty over another store.
func (d *daemon) openJournal(nodeID string) *journal {
	d.restoreJournalMode()
	log, warnings := d.api.Logger, policy.NewBucket(1.0/60, 1)
	j := &journal{Recorder: history.NewRecorder(d.journal, &history.Options{
		Name: nodeID, Complete: nodeID != "", Service: nodeID == "",
		OnError: func(err error) {
			if warnings.Take(time.Now()) {
				log.Warn("cannot write the history; locks are not affected", "journal", d.journal.String(), "error", err)
			}
		},
	})}
	log.Info("recording the history", "journal", d.journal.String())
	j.registerMetrics(d.api.Registry)
	d.recorder = j
	return j
}

// raftJournal implements raftlock.Config.Journal.
func (d *daemon) raftJournal(nodeID string) raftlock.Journal {
	j := d.openJournal(nodeID)
	ctx, cancel := context.WithTimeout(context.Background(), journalPatience)
	defer cancel()
	_ = j.Flush(ctx) // reads where the replay of the log starts to be new; OnError has any failure
	return j
}

func (d *daemon) closeJournal() {
	if d.recorder == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), journalPatience)
	defer cancel()
	if err := d.recorder.Close(ctx); err != nil {
		d.api.Logger.Warn("the history may lack its latest records", "journal", d.journal.String(), "error", err)
	}
}

func (j *journal) Apply(pos history.Position, holds []history.Hold) {
	for i := range holds {
		nameHolder(&holds[i])
	}
	j.Recorder.Apply(pos, holds)
}

func (j *journal) Restore(pos history.Position, open []history.Hold) {
	for i := range open {
		nameHolder(&open[i])
	}
	j.Recorder.Restore(pos, open)
}

// nameHolder splits an owner, LABEL/RANDOM@CLIENT. One that came to the store past the
// daemon has no client, but its label may have an "@".
func nameHolder(h *history.Hold) {
	h.Label = h.Owner
	at, slash := strings.LastIndexByte(h.Owner, '@'), strings.LastIndexByte(h.Owner, '/')
	if at > slash {
		h.Label, h.Client = h.Owner[:at], h.Owner[at+1:]
	}
	if slash >= 0 {
		h.Label = h.Owner[:slash]
	}
}

// sync waits until the node has caught up with the leader, and tells the recorder so.
func (j *journal) sync(ctx context.Context, node *raftlock.Node) (upTo time.Time, err error) {
	began := time.Now()
	if upTo, err = node.SyncJournal(ctx); err == nil {
		j.CaughtUp(began)
	}
	return upTo, err
}

// keepSynced lets those who read the journal directly tell an idle node from one that is cut off.
// A sync commits an entry, so it is repeated only after the node has lost its leader.
func (j *journal) keepSynced(ctx context.Context, node *raftlock.Node) {
	var syncedTerm uint64
	for tick := time.Tick(history.MaxHeartbeat / 2); ; {
		select {
		case <-tick:
		case <-ctx.Done():
			return
		}
		switch stats := node.Stats(); {
		case !stats.HasLeader:
			syncedTerm = 0
		case stats.Term == syncedTerm:
			j.CaughtUp(time.Now().Add(-syncTimeout)) // a node notices late that it is cut off
		default:
			syncCtx, cancel := context.WithTimeout(ctx, syncTimeout)
			if _, err := j.sync(syncCtx, node); err == nil { // a failure shows as a gap
				syncedTerm = stats.Term
			}
			cancel()
		}
	}
}

// storeSink implements tracker.Sink.
type storeSink struct {
	journal *journal // or nil
	ends    *endReporter
}

func (s storeSink) Start(h history.Hold) {
	if nameHolder(&h); s.journal != nil {
		s.journal.Start(h)
	}
}

func (s storeSink) End(h history.Hold) {
	s.ends.report(h)
	if nameHolder(&h); s.journal != nil {
		s.journal.End(h)
	}
}

func (s storeSink) Amend(h history.Hold) {
	if s.journal != nil {
		s.journal.Amend(h)
	}
}

// raftReader answers with all that the cluster has committed, or with a gap for what the
// node may have missed.
type raftReader struct {
	node    *raftlock.Node
	journal *journal
	started time.Time
}

func (r raftReader) History(ctx context.Context, q history.Query) (history.Page, error) {
	syncCtx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	upTo, behind := r.journal.sync(syncCtx, r.node)
	q.Recorders = append(r.node.MemberIDs(), r.node.ID()) // a node that joins or has left is no member
	page, err := r.journal.History(ctx, q)
	gap := history.Gap{Kind: history.GapOffline, From: cmp.Or(upTo, r.started), To: time.Now()}
	if err == nil && behind != nil && q.After == "" && (q.Until.IsZero() || !q.Until.Before(gap.From)) {
		page.Gaps = slices.Insert(page.Gaps, 0, gap)
	}
	return page, err
}

// findings reports on the node's credentials, its journal, the pause after an empty start, and
// the disk of a SQLite store.
func (d *daemon) findings() []driver.Finding {
	f := driver.Finding{Check: server.JournalCheck}
	switch {
	case d.noJournal != nil:
		f.Severity, f.Detail, f.Fix = driver.SeverityWarning, "no history is kept: "+d.noJournal.Error(), "set journal to a URL, or to off"
	case d.recorder == nil:
		f.Detail = "no history is kept, as journal is off"
	default:
		f.Detail = "the history is in " + d.journal.String()
		if err := d.recorder.Stats().Err; err != nil {
			f.Severity, f.Detail = driver.SeverityWarning, fmt.Sprintf("cannot write the history to %v: %v", d.journal, err)
			f.Fix = "check the journal's disk, permissions or server; locks are not affected"
		}
	}
	findings := append(d.credentials.findings(), f)
	if d.store == nil {
		findings = append(findings, d.checkRebuild(time.Now()))
	}
	if d.store != nil && d.store.Name == "sqlite" {
		findings = append(findings, sqlitefile.CheckSpace(d.store.File)...)
	}
	return findings
}

func (j *journal) registerMetrics(registry prometheus.Registerer) {
	factory := promauto.With(registry)
	factory.NewGaugeFunc(prometheus.GaugeOpts{Name: "dlm_server_journal_failing", Help: "1 if the last write to the journal failed."},
		func() float64 { return map[bool]float64{true: 1}[j.Stats().Err != nil] })
	factory.NewCounterFunc(prometheus.CounterOpts{
		Name: "dlm_server_journal_dropped_total", Help: "Records that were dropped because the journal failed or was too slow.",
	}, func() float64 { return float64(j.Stats().Dropped) })
}
