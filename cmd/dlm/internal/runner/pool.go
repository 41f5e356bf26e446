package runner

import (
	"context"
	"fmt"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/internal/sharing"
)

// takeItem acquires one of the items of --any.
func (j *job) takeItem(ctx context.Context) (lock *dlm.Lock, err error) {
	j.item, lock, err = dlm.AcquireAny(ctx, j.manager, j.key, j.want.Items, j.want.TTL, &j.want.Options)
	return lock, err
}

// inspectPool is inspect for a caller that waits for an item.
func (r *request) inspectPool(ctx context.Context) waitState {
	ctx = context.WithoutCancel(ctx) // see inspect
	_, last, _ := r.trace.snapshot()
	queue, err := r.manager.GetLock(ctx, r.key)
	if err != nil {
		return waitState{cause: last.cause}
	}
	state := waitState{reason: fmt.Sprintf("%d waiting in all", len(queue.Holders)+len(queue.Waiters))}
	if len(r.enclosing) < len(r.want.Items) {
		return state
	}
	// The enclosing processes may hold every item; see waitsForItself.
	for _, item := range r.want.Items {
		info, err := r.manager.GetLock(ctx, sharing.ItemKey(r.key, item))
		if err == nil && len(info.Holders) > 0 {
			state.holders = append(state.holders, info.Holders[0].Owner)
		}
	}
	return state
}

// poolIsFull is the failure of a caller that got no item.
func (r *request) poolIsFull() error {
	if r.want.HideConflict {
		return &failure.Error{Kind: failure.Conflict}
	}
	return failure.Errorf(failure.Conflict, "not acquired: no item of the pool %s is free%s (see dlm ls %s)",
		display.Quote(r.key), r.afterWaiting(), display.ShellQuote(r.key))
}

// awaited names what must be held by others for the request to wait.
func (r *request) awaited() string {
	if r.want.Items != nil {
		return "every item of the pool " + display.Quote(r.key)
	}
	return display.Quote(r.key)
}
