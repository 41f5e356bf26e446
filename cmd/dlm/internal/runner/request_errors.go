package runner

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"syscall"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
)

// explainTake gives an error from take its message and kind. It returns nil for nil.
func (r *request) explainTake(ctx context.Context, err error) error {
	limit, mismatch := errors.AsType[*dlm.LimitError](err)
	held, isHeld := errors.AsType[*dlm.LockConflictError](err)
	switch {
	case mismatch && !r.want.Options.Resize:
		remedy := "add --resize"
		if r.want.Options.NoWait {
			remedy = "use --resize --wait TIME"
		}
		return failure.Errorf(failure.Usage, "%s is in use with --slots %d, not %d; all users of a key must agree, or %s to change it",
			display.Quote(r.key), limit.Have, limit.Want, remedy)
	case mismatch && !isHeld:
		held = &dlm.LockConflictError{Reason: resizeReason(limit.Have)}
	case !isHeld:
		return connect.StoreError(ctx, r.env.Store, err)
	}
	// The conflict is old news if --wait ended during an outage or a refusal.
	if _, state, _ := r.trace.snapshot(); state.failures > retriesFor(r.env.ConnectTimeout.Limit) || errors.Is(state.cause, dlm.ErrInvalid) {
		return connect.Unavailable(ctx, r.env.Store, state.cause)
	}
	if r.want.Items != nil {
		return r.poolIsFull()
	}
	text := r.name + " is held by " + display.Holder(held.Holder)
	switch {
	case slices.Contains(r.enclosing, held.Holder):
		text = r.name + " is held by an enclosing dlm run"
	case r.want.HideConflict:
		return &failure.Error{Kind: failure.Conflict}
	case held.Holder == "":
		text = r.name + " is not available"
	}
	text += r.afterWaiting()
	if held.Reason != "" {
		text += ": " + held.Reason
	}
	return failure.Errorf(failure.Conflict, "not acquired: %s (see dlm get %s)", text, display.ShellQuote(r.key))
}

// selfDeadlock is the failure of a request that waits for an enclosing dlm run.
func (r *request) selfDeadlock() error {
	const format = "deadlock: %s is held by an enclosing dlm run, which waits for this process; %s"
	key := display.Quote(r.key)
	switch {
	case r.want.Count > 1:
		return failure.Errorf(failure.Held, format, "a needed item of the pool "+key, countAdvice)
	case r.want.Items != nil:
		return failure.Errorf(failure.Held, format, "every item of the pool "+key, countAdvice)
	}
	return failure.Errorf(failure.Held, format, key, "use another key or remove one of the two")
}

// afterWaiting ends the message for a conflict.
func (r *request) afterWaiting() string {
	if r.want.Wait == 0 {
		return ""
	}
	return fmt.Sprintf(" after waiting %v", r.want.Wait)
}

// interruptedWhile is the failure of an activity that a signal has ended.
func interruptedWhile(sig os.Signal, activity string) error {
	return &failure.Error{Kind: failure.Interrupted, Signal: sig.(syscall.Signal), Err: fmt.Errorf("%v while %s", sig, activity)}
}
