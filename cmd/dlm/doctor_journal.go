package main

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timespec"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/history"
)

// checkJournal reports where this process records holds. Locks work without a journal, so no
// finding is critical. A daemon reports on its own journal.
func (a *app) checkJournal(ctx context.Context, store *dlmurl.Store) []dlm.Finding {
	f := dlm.Finding{Check: "journal", Severity: dlm.SeverityOK}
	switch j := a.journalFor(store); {
	case j != nil:
		ctx, cancel := context.WithTimeout(ctx, a.connectTimeout)
		defer cancel()
		var page history.Page
		err := j.checkWritable(ctx)
		if err == nil {
			page, err = j.History(ctx, history.Query{Limit: 1})
		}
		switch {
		case err == nil:
			f.Detail = j.String() + "; " + describeLatest(page)
		case errors.Is(err, errJournalOff):
			f.Detail = j.source + " is off"
		case j.doesNotFit(err):
			f.Detail = "the store's file system is too small for one; to record holds, set DLM_JOURNAL or --journal"
		case errors.Is(err, history.ErrNoJournal):
			f.Severity, f.Detail = dlm.SeverityUnknown, j.String()+" does not exist yet; the first hold creates it, unless create_schema is false"
		default:
			f.Severity, f.Detail = dlm.SeverityWarning, "holds are not recorded ("+j.String()+"): "+display.PlainError(err)
			f.Fix = "repair the journal, or set DLM_JOURNAL to another one or to off"
			if loc := j.location.Load(); loc != nil && loc.Schema != nil {
				f.Fix += "; `dlm schema apply --grant ROLE` creates its tables and grants their use"
			}
		}
	case isDaemon(store):
		return nil
	case a.journalIsOff():
		f.Detail = a.namedJournal().source + " is off"
	default:
		f.Detail = "none is set; to record holds, " + journalAdvice
	}
	return []dlm.Finding{f}
}

// checkWritable writes a heartbeat as a recorder does, because a journal also opens on a disk
// that is too full, and for a role that may only read. It creates a missing file, but no tables.
func (j *journal) checkWritable(ctx context.Context) error {
	loc, err := j.locate()
	if err == nil && loc.File == "" {
		_, err = j.History(ctx, history.Query{Limit: 1})
	}
	if err != nil {
		return err
	}
	writer, err := j.open(ctx, history.ReadWrite)
	if err != nil {
		return err
	}
	err = writer.Write(ctx, &history.Batch{Writer: history.Writer{Name: "doctor"}, Heartbeat: time.Now()})
	return errors.Join(err, writer.Close())
}

func describeLatest(page history.Page) string {
	if len(page.Holds) == 0 {
		return "no hold is recorded"
	}
	return "the latest hold started at " + timespec.Format(page.Holds[0].Start.In(time.Local))
}
