package dlm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/sharing"
)

const (
	// maxPoolItems bounds the requests and the tickets of one call of AcquireAny.
	maxPoolItems = 256
	// poolTurnTTL is how long a caller that dies at the front of a pool's queue blocks it.
	poolTurnTTL = 10 * time.Second
)

// AcquireAny acquires any one of a pool's items, such as a GPU or a test account, and
// returns which. It takes the first free item of the list. If all are held, it waits
// until ctx ends, and callers are served in order of arrival. It works on every store.
//
// An item is an ordinary exclusive lock on the key pool + "/" + item, with its own
// fencing tokens. Holding that key takes the item out of service. The pool's own key is
// its queue, and must not be used for anything else.
//
// The list has 1 to 256 distinct items, and a call can make a request for each. If the
// order does not matter, shuffle a long list. Give all callers the same items: others
// are safe, but a caller that waits at the front also delays those whose items are free.
//
// The TTL, opts and the errors are those of [Manager.Acquire], except that Shared, Limit
// and Resize are invalid. With NoWait, the call does not join the queue. It can then
// overtake waiters in the moment when the next of them moves to the front. An owner
// (see [WithOwner]) has no effect: each call takes another item, and no deadlock is
// detected.
func AcquireAny(
	ctx context.Context, m OptionsManager, pool string, items []string, ttl time.Duration, opts *AcquireOptions,
) (item string, lock *Lock, err error) {
	p := poolRequest{m: m, name: pool, items: items, ttl: ttl}
	if opts != nil {
		p.opts = *opts
	}
	if err := p.validate(ctx); err != nil {
		return "", nil, err
	}
	ctx, cancel := p.opts.limitWait(WithOwner(ctx, ""))
	defer cancel()
	i, lock, err := p.acquire(ctx)
	if err != nil {
		return "", nil, err
	}
	return items[i], lock, nil
}

// poolRequest is one call of AcquireAny. Its methods identify an item by its index.
type poolRequest struct {
	m     OptionsManager
	name  string
	items []string
	ttl   time.Duration
	opts  AcquireOptions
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
	props := p.m.Properties()
	_, err := p.opts.request(p.name, p.ttl, &props)
	return err
}

func (p *poolRequest) acquire(ctx context.Context) (int, *Lock, error) {
	if p.opts.NoWait {
		// Concurrent tries would find the pool's key held by each other, although items are free.
		return p.tryEach(ctx)
	}
	turn, err := p.awaitTurn(ctx)
	if err != nil {
		return 0, nil, err
	}
	// The turn only orders the callers, so neither its loss nor a failed release matters.
	defer func() { _ = joinRelease(ctx, p.m, turn, nil) }()
	i, lock, err := p.tryEach(ctx)
	if errors.Is(err, ErrHeld) {
		i, lock, err = p.awaitFirst(ctx)
	}
	// A caller often gets its turn just as its wait ends, because the one before it has
	// given up. Its requests for the items then fail without a refusal.
	if ctx.Err() != nil && interrupted(err) && !errors.Is(err, ErrHeld) {
		err = fmt.Errorf("%w; %w", err, p.conflict())
	}
	return i, lock, err
}

func (p *poolRequest) conflict() error {
	return &LockConflictError{Key: p.name, Reason: "no item of the pool is free"}
}

// awaitTurn waits until the caller is at the front of the pool's queue.
func (p *poolRequest) awaitTurn(ctx context.Context) (*Lock, error) {
	opts := &AcquireOptions{Label: p.opts.Label, role: sharing.PoolRole}
	turn, err := p.m.Acquire(ctx, p.name, min(p.ttl, poolTurnTTL), opts)
	if p.ttl > poolTurnTTL && permanent(err) {
		// A policy or the manager's renewal interval may rule out the short TTL.
		return p.m.Acquire(ctx, p.name, p.ttl, opts)
	}
	return turn, err
}

func (p *poolRequest) acquireItem(ctx context.Context, i int, noWait bool) (*Lock, error) {
	opts := p.opts
	opts.NoWait, opts.MaxWait, opts.role = noWait, 0, sharing.ItemRole(p.items[i])
	return p.m.Acquire(ctx, sharing.ItemKey(p.name, p.items[i]), p.ttl, &opts)
}

// tryEach takes the first item that is free.
func (p *poolRequest) tryEach(ctx context.Context) (int, *Lock, error) {
	for i := range p.items {
		lock, err := p.acquireItem(ctx, i, true)
		if !errors.Is(err, ErrHeld) {
			return i, lock, err
		}
	}
	return 0, nil, p.conflict()
}

// awaitFirst waits for all items at once, until one is granted or one wait fails. It
// returns when the other requests have been withdrawn.
func (p *poolRequest) awaitFirst(ctx context.Context) (int, *Lock, error) {
	waitCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	locks := make([]*Lock, len(p.items))
	errs := make(chan error, len(p.items))
	var waits sync.WaitGroup
	for i := range p.items {
		waits.Go(func() {
			lock, err := p.acquireItem(waitCtx, i, false)
			locks[i] = lock
			errs <- err
			cancel()
		})
	}
	waits.Wait()
	first := slices.IndexFunc(locks, func(l *Lock) bool { return l != nil })
	if first < 0 {
		return 0, nil, <-errs // the later errors only report the cancellation
	}
	// Several items can become free at once. The manager retries a release that fails.
	spares := slices.DeleteFunc(locks[first+1:], func(l *Lock) bool { return l == nil })
	_ = releaseEach(spares, func(l *Lock) error { return joinRelease(ctx, p.m, l, nil) })
	return first, locks[first], nil
}
