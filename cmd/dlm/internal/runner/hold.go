package runner

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/cmd/dlm/internal/interrupt"
)

// minClaimWindow leaves time to connect, however short --min-hold is.
const minClaimWindow = 500 * time.Millisecond

// beginMinHold prepares --min-hold before the command starts.
func (j *job) beginMinHold(ctx context.Context) error {
	hold := j.cmd.MinHold
	if hold == 0 {
		return nil
	}
	// A host that was cut off can find the key free after another host's hold.
	if took := j.lock.AcquiredAt.Sub(j.began); j.want.Options.NoWait && took > max(hold/3*2, minClaimWindow) {
		return failure.Errorf(failure.Unavailable, "%v took %v to grant the lock, over two thirds of --min-hold, "+
			"so another host may have run the job already", j.env.Store, display.Round(took))
	}
	if hold > j.lock.TTL/3*2 {
		// Let the hold survive a crash of dlm. Where the store cannot, renewals
		// keep the lock for as long as dlm lives.
		ctx, cancel := j.storeProgress().CallContext(ctx)
		defer cancel()
		_ = j.manager.ExtendHandle(ctx, j.lock.Handle(), hold)
	}
	return nil
}

// releaseAfterMinHold releases the lock, but not before --min-hold has passed.
func (j *job) releaseAfterMinHold(ctx context.Context) error {
	end := j.lock.AcquiredAt.Add(j.cmd.MinHold)
	if time.Until(end) <= 0 {
		return j.release()
	}
	callCtx, cancel := j.storeProgress().CallContext(context.WithoutCancel(ctx))
	defer cancel()
	switch err := j.manager.ReleaseAfter(callCtx, j.lock, time.Until(end)); {
	case err == nil, errors.Is(err, dlm.ErrLost):
		return err
	case j.lock.Err() != nil:
		j.out.Say("warning: cannot confirm --min-hold for %s: %s; another host may run the job again", j.name, display.PlainError(err))
		return nil
	}
	// Find out whether the lock was lost while the command ran, as a release would.
	if err := j.lock.Extend(callCtx, j.lock.TTL); err != nil && j.lock.Err() != nil {
		return err
	}
	if !j.stayUntil(ctx, end) {
		j.out.Say("warning: %s ends %v before --min-hold; another host may run the job again", j.name, display.Round(time.Until(end)))
	}
	if err := j.release(); err != nil {
		j.out.Say("warning: releasing %s after --min-hold: %s", j.name, display.PlainError(err))
	}
	return nil
}

// stayUntil keeps this process, and with it the lock, alive. It returns false if
// a signal or the loss of the lock cuts that short.
func (j *job) stayUntil(ctx context.Context, end time.Time) bool {
	if j.interrupted || j.diedOfCtrlC {
		return false
	}
	j.out.Notice("the command has finished; keeping %s for %v more (--min-hold)", j.name, display.Round(time.Until(end)))
	over := time.After(time.Until(end))
	for {
		select {
		case <-over:
			return true
		case sig := <-j.signals:
			if !interrupt.Is(sig) {
				continue
			}
		case <-j.lock.Done():
		case <-ctx.Done():
		}
		return false
	}
}
