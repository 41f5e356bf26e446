package runner

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/sharing"
)

// reopenPause is the time between two attempts to open the store.
const reopenPause = time.Second

// openInWindow opens the store, and retries until the window of --takeover ends.
func (r *request) openInWindow(ctx context.Context) (driver.Backend, error) {
	ctx, cancel := context.WithDeadline(ctx, sharing.Cutoff(r.began, r.window))
	defer cancel()
	// A short timeout soon replaces a connection that hangs. It grows in case the store is only slow.
	timeout := 2 * connect.StoreTimeout
	for {
		backend, err := r.openWithin(ctx, timeout)
		if err == nil || !r.mayOpenLater(err) {
			return backend, err
		}
		if failure.IsTimeout(err) {
			timeout = min(2*timeout, connect.MaxSlowCall)
		}
		if task.Sleep(ctx, reopenPause) != nil {
			return nil, err
		}
	}
}

// mayOpenLater reports whether a failure to open the store is an outage and not a mistake.
// For a file, the only outage is that another process keeps it busy.
func (r *request) mayOpenLater(err error) bool {
	if r.env.Store.File != "" {
		return failure.IsTimeout(err)
	}
	return !storeerr.Rejected(err)
}

// outlastsTimeout reports whether the request goes on after --connect-timeout. If it does,
// the user gets a warning with the cause, even with --quiet.
func (r *request) outlastsTimeout(ctx context.Context) bool {
	if r.window == 0 || connect.WrongTLS(ctx, r.env.Store) {
		return false
	}
	_, _, lastErr := r.trace.snapshot()
	cause := connect.Unavailable(ctx, r.env.Store, lastErr)
	if ctx.Err() == nil {
		r.inOutage.Store(true)
		r.out.Say("warning: %v; retrying until --takeover ends", cause)
	}
	return true
}

// noteOutage reports the first of a standby's failed requests in a row.
func (r *request) noteOutage(ctx context.Context, err error) {
	if err == nil || ctx.Err() != nil || errors.Is(err, dlm.ErrHeld) || storeerr.Rejected(err) {
		return
	}
	if !r.inOutage.Swap(true) {
		r.out.Notice("warning: cannot use %v: %s; retrying until --takeover ends", r.env.Store, display.PlainError(err))
	}
}
