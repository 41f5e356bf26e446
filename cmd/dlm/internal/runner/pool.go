package runner

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/internal/sharing"
)

// takeItems acquires the items of --any, and returns the lock of the first.
func (j *job) takeItems(ctx context.Context) (*dlm.Lock, error) {
	items, all, err := dlm.AcquireItems(ctx, j.manager, j.key, j.want.Items, j.want.Count, j.want.TTL, &j.want.Options)
	if err != nil {
		return nil, err
	}
	var keys, tokens []string
	for _, item := range items {
		key := sharing.ItemKey(j.key, item)
		keys = append(keys, key)
		tokens = append(tokens, strconv.FormatInt(all.Token(key), 10))
	}
	if len(items) > 1 {
		j.items = all
	}
	j.vars = itemVars(items, tokens)
	j.follow("the lock on "+display.Quote(strings.Join(keys, ",")), keys...)
	first := slices.Index(all.Keys(), keys[0])
	return all.Locks()[first], nil
}

// itemVars tells a command which items it has.
func itemVars(items, tokens []string) []string {
	return []string{"DLM_ITEM=" + strings.Join(items, ","), "DLM_TOKENS=" + strings.Join(tokens, ",")}
}

// inspectPool is inspect for a caller that waits for items.
func (r *request) inspectPool(ctx context.Context) waitState {
	ctx = context.WithoutCancel(ctx) // see inspect
	_, last, _ := r.trace.snapshot()
	queue, err := r.manager.GetLock(ctx, sharing.QueueKey(r.key, r.want.Items))
	if err != nil {
		return waitState{cause: last.cause}
	}
	return waitState{reason: fmt.Sprintf("%d waiting in all", len(queue.Holders)+len(queue.Waiters))}
}

// inspectNesting adds the enclosing processes that hold wanted items to the state, for
// waitsForItself. If a deadlock is possible but not certain, it prints a warning.
func (r *request) inspectNesting(ctx context.Context, state *waitState) {
	prefix := sharing.ItemKey(r.key, "")
	list, err := r.manager.ListLocks(context.WithoutCancel(ctx), prefix, "", 0)
	if err != nil {
		return
	}
	nested := false
	for _, info := range list {
		if len(info.Holders) == 0 || !slices.Contains(r.enclosing, info.Holders[0].Owner) {
			continue
		}
		nested = true
		if slices.Contains(r.want.Items, strings.TrimPrefix(info.Key, prefix)) {
			state.holders = append(state.holders, info.Holders[0].Owner)
		}
	}
	if nested && ctx.Err() == nil && !r.waitsForItself(*state) {
		r.out.Say("warning: an enclosing dlm run holds an item of the pool %s, so this wait can deadlock; %s", display.Quote(r.key), countAdvice)
	}
}

const countAdvice = "take all items in one dlm run, with --count"

// poolIsFull is the failure of a caller that got no item.
func (r *request) poolIsFull() error {
	if r.want.HideConflict {
		return &failure.Error{Kind: failure.Conflict}
	}
	if r.want.Count > 1 {
		return failure.Errorf(failure.Conflict, "not acquired: fewer than %s are free%s (see dlm ls %s)",
			r.name, r.afterWaiting(), display.ShellQuote(r.key))
	}
	return failure.Errorf(failure.Conflict, "not acquired: no item of the pool %s is free%s (see dlm ls %s)",
		display.Quote(r.key), r.afterWaiting(), display.ShellQuote(r.key))
}
