package runner

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/internal/sharing"
)

// waitState is what a waiter knows about its key.
type waitState struct {
	holders  []string
	position int    // 0 if unknown
	reason   string // why a key without a holder is refused
	// otherLimit is the number of slots with which the key is in use, if that is not the wanted one.
	otherLimit int
	// failures counts the failed requests since the last response. cause is the last
	// of their errors, preferably not a timeout.
	failures int
	cause    error
}

// describe formats the state for the status line.
func (s waitState) describe(elapsed time.Duration) string {
	text := elapsed.Truncate(time.Second).String()
	if s.position > 0 {
		text += fmt.Sprintf(", position %d", s.position)
	}
	if len(s.holders) > 0 {
		holder := sharing.Describe(s.holders[0])
		text += ", held by " + display.Quote(cmp.Or(holder.Name, holder.ID)) + holder.Note()
	}
	if len(s.holders) > 1 {
		text += fmt.Sprintf(" and %d more", len(s.holders)-1)
	}
	if s.otherLimit > 0 && s.position == 0 {
		text += "; " + resizeReason(s.otherLimit)
	}
	if s.reason != "" {
		text += "; " + s.reason
	}
	if s.cause != nil {
		text += "; retrying: " + display.PlainError(s.cause)
	}
	return text
}

// resizeReason says why --resize has to wait.
func resizeReason(limit int) string {
	return fmt.Sprintf("the key is in use with --slots %d, which cannot change until it is idle", limit)
}

// monitor reports the state of the key until ctx ends: every second on a
// terminal, otherwise every minute.
func (r *request) monitor(ctx context.Context, states chan<- waitState) {
	_, state, _ := r.trace.snapshot()
	if len(r.enclosing) > 0 || r.want.Items != nil {
		state = r.inspect(ctx) // a conflict names only one of the holders, of one key
	}
	if len(r.enclosing) > 0 && r.want.Items != nil {
		r.inspectNesting(ctx, &state)
	}
	interval := time.Minute
	if r.out.Columns() > 0 {
		interval = time.Second
	}
	for {
		select {
		case states <- state:
		case <-ctx.Done():
		}
		if r.env.Quiet {
			return
		}
		select {
		case <-time.After(interval):
			state = r.inspect(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// inspect reads the state of the key, and falls back to the last conflict.
func (r *request) inspect(ctx context.Context) waitState {
	if r.want.Items != nil {
		return r.inspectPool(ctx)
	}
	// Cancelling a request can cost the connection that the lock is about to use.
	info, err := r.manager.GetLock(context.WithoutCancel(ctx), r.key)
	owner, state, _ := r.trace.snapshot()
	if err != nil {
		return state
	}
	position := 1 + slices.IndexFunc(info.Waiters, func(w dlm.WaiterInfo) bool { return w.Owner == owner })
	state = waitState{reason: state.reason, position: position}
	if r.want.Options.Resize && info.Limit != r.want.Options.Limit {
		state.otherLimit = info.Limit
	}
	for _, h := range info.Holders {
		state.holders = append(state.holders, h.Owner)
	}
	return state
}

// waitsForItself reports whether enclosing dlm run processes hold every slot, or too many items.
// Owner values are unique, so the same key in another store does not match.
func (r *request) waitsForItself(state waitState) bool {
	n := 0
	for _, holder := range state.holders {
		if slices.Contains(r.enclosing, holder) {
			n++
		}
	}
	if r.want.Items != nil {
		return len(r.want.Items)-n < r.want.Count
	}
	if state.otherLimit > 0 && state.position == 0 { // --resize needs every holder to leave
		return n > 0
	}
	return n >= r.want.Options.Limit
}
