package dlm

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/sharing"
)

const (
	// poolTurnTTL is how long a caller that dies at the front of a queue stays there. A caller
	// that loses its turn on a slow store still gets its items.
	poolTurnTTL = 10 * time.Second
	// poolSample is how many items a caller reads when it reaches the front. If the queue
	// lags behind the releases, one of them is free, which saves a ticket for every item.
	poolSample = 32
	// poolYieldInterval is how often a caller that has some of its items reads their waiters.
	poolYieldInterval = 500 * time.Millisecond
)

// takeInTurn queues behind the callers that want the same items. Only the one at the front
// has tickets for the items.
func (p *poolRequest) takeInTurn(ctx context.Context, queue string) error {
	turn, err := p.awaitTurn(ctx, queue)
	if permanent(err) && !p.readable && queue != p.name {
		// A policy may rule out the queue's key.
		turn, err = p.awaitTurn(ctx, p.name)
	}
	if err != nil {
		return err
	}
	// The turn only orders the callers, so neither its loss nor a failed release matters.
	var passing sync.WaitGroup
	defer passing.Wait()
	passTurn := sync.OnceFunc(func() {
		passing.Go(func() { _ = joinRelease(ctx, p.m, turn, nil) })
	})
	defer passTurn()
	p.contended = true
	search := poolSearch{items: p.items, batch: poolSample}
	if p.readable && len(p.items) > poolSample {
		search.items = shuffled(p.items)[:poolSample]
		search.passTurn = passTurn
	}
	if done, err := p.takeFree(ctx, search); done || err != nil {
		return err
	}
	return p.awaitItems(ctx, passTurn)
}

// awaitTurn waits until the caller is at the front of a queue.
func (p *poolRequest) awaitTurn(ctx context.Context, queue string) (*Lock, error) {
	opts := &AcquireOptions{Label: p.opts.Label, role: sharing.QueueRole(p.count)}
	turn, err := p.m.Acquire(ctx, queue, min(p.ttl, poolTurnTTL), opts)
	if p.ttl > poolTurnTTL && permanent(err) {
		// A policy or the manager's renewal interval may rule out the short TTL.
		return p.m.Acquire(ctx, queue, p.ttl, opts)
	}
	return turn, err
}

// poolWait is the wait of the caller at the front of a queue. Each item is either held or
// has one pending request.
type poolWait struct {
	*poolRequest
	rank    string          // empty if the caller wants one item
	results chan itemResult // has room for every item
	tasks   sync.WaitGroup
}

type itemResult struct {
	item string
	lock *Lock
	err  error
}

// awaitItems waits for all items at once, until enough are granted or one wait fails. It
// returns when the other requests have been withdrawn.
func (p *poolRequest) awaitItems(ctx context.Context, passTurn func()) error {
	w := poolWait{poolRequest: p, results: make(chan itemResult, len(p.items))}
	if p.count > 1 {
		w.rank = sharing.Rank(time.Now(), rand.Uint32())
	}
	waitCtx, cancel := context.WithCancel(ctx)
	err := w.collect(waitCtx)
	cancel()
	passTurn() // the next caller need not wait for the withdrawals
	w.tasks.Wait()
	close(w.results)
	for result := range w.results {
		if result.err == nil {
			p.held[result.item] = result.lock
		}
	}
	if len(p.held) < p.count {
		return err
	}
	spares := p.heldItems()[p.count:] // several items can become free at once
	p.release(ctx, spares)
	return nil
}

// collect keeps the items that are granted, until it has enough. If it gave them back,
// callers that need fewer could starve it.
func (w *poolWait) collect(ctx context.Context) error {
	w.request(ctx, w.items)
	for len(w.held) < w.count {
		var check <-chan time.Time
		if len(w.held) > 0 {
			check = time.After(poolYieldInterval)
		}
		select {
		case result := <-w.results:
			if result.err != nil {
				return result.err
			}
			w.requeue(ctx, w.lostItems())
			w.keep(ctx, result.item, result.lock)
		case <-check:
			w.requeue(ctx, w.lostItems())
			w.requeue(ctx, w.outrankedItems(ctx))
		}
	}
	return nil
}

func (w *poolWait) request(ctx context.Context, items []string) {
	for _, item := range items {
		w.tasks.Go(func() {
			lock, err := w.acquireItem(ctx, item, w.rank, false)
			w.results <- itemResult{item, lock, err}
		})
	}
}

// keep holds an item for the rest of the wait, even without automatic renewal.
func (w *poolWait) keep(ctx context.Context, item string, lock *Lock) {
	w.held[item] = lock
	if len(w.held) < w.count && !lock.renews() {
		held := w.multiLock()
		w.tasks.Go(func() { held.prolong(lock.Context(ctx), lock, w.ttl) })
	}
}

// requeue gives held items up, and waits for them again.
func (w *poolWait) requeue(ctx context.Context, items []string) {
	w.release(ctx, items)
	w.request(ctx, items)
}

func (w *poolWait) lostItems() []string {
	return slices.DeleteFunc(w.heldItems(), func(item string) bool { return w.held[item].Err() == nil })
}

// outrankedItems returns the held items that an earlier caller of several items waits for.
// Yielding them prevents a deadlock. The earliest caller yields nothing, so it cannot starve.
func (w *poolWait) outrankedItems(ctx context.Context) (outranked []string) {
	items := w.heldItems()
	for i, info := range w.readItems(ctx, items) {
		if info != nil && sharing.Outranked(w.rank, info) {
			outranked = append(outranked, items[i])
		}
	}
	return outranked
}
