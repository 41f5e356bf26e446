package dlm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/go-dlm/dlm/internal/sharing"
)

// maxPoolItems bounds the requests and the tickets of one call.
const maxPoolItems = 256

// AcquireAny acquires any one of a pool's items, such as a GPU or a test account, and
// returns which. It takes the first free item of the list, or any free one if it
// competes with other callers. If all are held, it waits until ctx ends. It works on
// every store.
//
// The list has 1 to 256 distinct items, and a call can make a few requests for each.
// Callers that list the same items, in any order, are served in order of arrival. A
// waiter does not keep anyone from an item that is not on its own list.
//
// An item is an ordinary exclusive lock on the key pool + "/" + item, with its own
// fencing tokens. Holding that key takes the item out of service. The pool's own key and
// the keys pool + "/queue-" + hash are queues, and must not be used for anything else.
//
// The TTL, opts and the errors are those of [Manager.Acquire], except that Shared, Limit
// and Resize are invalid. With NoWait, the call does not join the queue. It can then
// overtake waiters in the moment when the next of them moves to the front. An owner
// (see [WithOwner]) has no effect: each call takes another item, and no deadlock is
// detected. To hold several items, use [AcquireItems].
func AcquireAny(
	ctx context.Context, m OptionsManager, pool string, items []string, ttl time.Duration, opts *AcquireOptions,
) (item string, lock *Lock, err error) {
	p := poolRequest{m: m, name: pool, items: items, count: 1, ttl: ttl}
	if err := p.run(ctx, opts); err != nil {
		return "", nil, err
	}
	item = p.heldItems()[0]
	return item, p.held[item], nil
}

// AcquireItems is like [AcquireAny], but acquires count items or none. It returns them
// in the order of the list. The count is at most [MaxMultiKeys]. An item's token is
// lock.Token(pool + "/" + item), and the loss of any item ends the lock.
//
// Callers that take all their items in one call neither deadlock nor starve, however
// their lists overlap. While a call waits, it keeps the items that it already has, and
// yields them only to an earlier call for several items. MaxHold counts from the grant
// of each item. Unless count is 1 or NoWait is set, m must allow GetLock.
func AcquireItems(
	ctx context.Context, m OptionsManager, pool string, items []string, count int, ttl time.Duration, opts *AcquireOptions,
) (taken []string, lock *MultiLock, err error) {
	p := poolRequest{m: m, name: pool, items: items, count: count, ttl: ttl}
	if err := p.run(ctx, opts); err != nil {
		return nil, nil, err
	}
	lock = p.multiLock()
	if err := lock.freshen(ctx, ttl); err != nil {
		return nil, nil, lock.giveBack(ctx, err)
	}
	lock.done = lock.chain(context.Background()).Done()
	return p.heldItems(), lock, nil
}

// poolRequest is one call of AcquireAny or AcquireItems; see docs/adr/0029-pools.md.
type poolRequest struct {
	m     OptionsManager
	name  string
	items []string
	count int
	ttl   time.Duration
	opts  AcquireOptions

	held      map[string]*Lock // by item
	readable  bool             // a search reads the items before it tries them
	contended bool             // the call has seen an item in use, or has queued
}

// run ends with p.count items held, or with none and an error.
func (p *poolRequest) run(ctx context.Context, opts *AcquireOptions) error {
	if opts != nil {
		p.opts = *opts
	}
	if err := p.validate(ctx); err != nil {
		return err
	}
	ctx, cancel := p.opts.limitWait(WithOwner(ctx, ""))
	defer cancel()
	p.held = make(map[string]*Lock, p.count)
	err := p.acquire(ctx)
	if err == nil {
		return nil
	}
	// A caller often gets its turn just as its wait ends, because the one before it has
	// given up. Its requests for the items then fail without a refusal.
	if p.contended && ctx.Err() != nil && interrupted(err) && !errors.Is(err, ErrHeld) {
		err = fmt.Errorf("%w; %w", err, p.conflict())
	}
	return p.multiLock().giveBack(ctx, err)
}

func (p *poolRequest) validate(ctx context.Context) error {
	switch {
	case ctx == nil:
		return invalidf("context is nil")
	case p.m == nil:
		return invalidf("manager is nil")
	case p.opts.Shared || p.opts.Limit > 1 || p.opts.Resize:
		return invalidf("AcquireOptions.Shared, Limit and Resize do not apply to a pool, whose items are exclusive")
	}
	if err := cmp.Or(checkKeyAs("pool name", p.name), checkTTL(p.ttl)); err != nil {
		return err
	}
	if len(p.items) == 0 || len(p.items) > maxPoolItems {
		return invalidf("the pool has %d items, must have between 1 and %d", len(p.items), maxPoolItems)
	}
	for i, item := range p.items {
		if item == "" {
			return invalidf("item %d of the pool is empty", i+1)
		}
		if slices.Contains(p.items[:i], item) {
			return invalidf("the pool has the item %q twice", item)
		}
		if err := checkKeyAs(fmt.Sprintf("the key of item %d", i+1), sharing.ItemKey(p.name, item)); err != nil {
			return err
		}
	}
	if most := min(len(p.items), MaxMultiKeys); p.count < 1 || p.count > most {
		return invalidf("the count is %d, must be between 1 and %d for a list of %d items", p.count, most, len(p.items))
	}
	props := p.m.Properties()
	_, err := p.opts.request(p.name, p.ttl, &props)
	return err
}

func (p *poolRequest) acquire(ctx context.Context) error {
	search := poolSearch{items: p.items, batch: poolBatchGrowth}
	if p.opts.NoWait {
		if done, err := p.takeFree(ctx, search); done || err != nil {
			return err
		}
		return p.conflict()
	}
	queue := sharing.QueueKey(p.name, p.items)
	waiting, err := p.m.GetLock(ctx, queue)
	if p.count > 1 && permanent(err) {
		return fmt.Errorf("a wait for several items must read the pool's keys: %w", err)
	}
	if err != nil {
		return p.takeInTurn(ctx, queue) // others may be waiting
	}
	p.readable = true
	search.leave = sharing.Demand(waiting)
	if search.leave > 0 {
		p.contended = true
		search.batch = len(p.items) // the pool is probably full, and the caller has no place in the queue yet
	}
	if done, err := p.takeFree(ctx, search); done || err != nil {
		return err
	}
	return p.takeInTurn(ctx, queue)
}

func (p *poolRequest) conflict() error {
	if p.count > 1 {
		return &LockConflictError{Key: p.name, Reason: fmt.Sprintf("fewer than %d items of the pool are free", p.count)}
	}
	return &LockConflictError{Key: p.name, Reason: "no item of the pool is free"}
}

func (p *poolRequest) acquireItem(ctx context.Context, item, rank string, noWait bool) (*Lock, error) {
	opts := p.opts
	opts.NoWait = noWait
	opts.MaxWait = 0
	opts.role = rank + sharing.ItemRole(item)
	return p.m.Acquire(ctx, sharing.ItemKey(p.name, item), p.ttl, &opts)
}

// heldItems returns the items that the call has, in the order of the list.
func (p *poolRequest) heldItems() []string {
	return slices.DeleteFunc(slices.Clone(p.items), func(item string) bool { return p.held[item] == nil })
}

// multiLock combines the locks that the call has.
func (p *poolRequest) multiLock() *MultiLock {
	byKey := func(a, b *Lock) int { return cmp.Compare(a.Key, b.Key) }
	return &MultiLock{m: p.m, locks: slices.SortedFunc(maps.Values(p.held), byKey)}
}

// release gives held items back. The manager retries a release that fails.
func (p *poolRequest) release(ctx context.Context, items []string) {
	var locks []*Lock
	for _, item := range items {
		locks = append(locks, p.held[item])
		delete(p.held, item)
	}
	_ = releaseEach(locks, func(l *Lock) error { return joinRelease(ctx, p.m, l, nil) })
}
