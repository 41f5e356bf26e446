package runner

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
)

// holdReporter is the backend of a dlm:// URL.
type holdReporter interface {
	ReportHold(context.Context, history.Hold) error
}

// ObserveLease implements [dlm.LeaseObserver].
func (j *job) ObserveLease(e dlm.Event) { j.noteKept(e) }

// noteKept remembers a lease that the store keeps for --min-hold or --takeover.
func (j *job) noteKept(e dlm.Event) {
	if !e.Planned {
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.kept = &e
}

// recordExit adds the exit code to the history. The lock has ended by now.
func (j *job) recordExit(ctx context.Context, err error) {
	code := 0
	if f, ok := errors.AsType[*failure.Error](err); ok {
		code = j.env.Journal.ExitCode(f)
	}
	var reports sync.WaitGroup
	for _, lock := range j.locks() {
		own := history.Hold{Key: lock.Key, Token: lock.Token, Owner: lock.Value, ExitStatus: &code}
		j.recording.Amend(own)
		if daemon, ok := driver.As[holdReporter](j.trace.Backend); ok {
			reports.Go(func() { j.report(ctx, daemon, lock, own) })
		}
	}
	reports.Wait()
}

// report also tells the daemon why the lock was lost, or that its lease is meant to expire.
// It ignores errors, since an older daemon has no history.
func (j *job) report(ctx context.Context, daemon holdReporter, lock *dlm.Lock, own history.Hold) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeouts.Journal)
	defer cancel()
	loss, _ := errors.AsType[*dlm.LostError](lock.Err())
	if loss = cmp.Or(loss, j.lateLoss); loss != nil && loss.Key == lock.Key {
		own.Reason = cmp.Or(lossCauses[loss.Reason], string(loss.Reason))
	}
	j.mu.Lock()
	kept := j.kept
	j.mu.Unlock()
	reports := []history.Hold{own}
	if j.env.Journal.Off {
		reports = nil
	}
	if kept != nil { // even with the journal off, or the daemon would alert on every run
		planned := history.Hold{Key: j.key, Token: kept.Token, Owner: kept.Value, Expires: kept.Time.Add(kept.Kept), Planned: true}
		if len(reports) > 0 && kept.Value == own.Owner {
			planned.ExitStatus, reports = own.ExitStatus, nil
		}
		reports = slices.Insert(reports, 0, planned)
	}
	for _, h := range reports {
		_ = daemon.ReportHold(ctx, h)
	}
}
