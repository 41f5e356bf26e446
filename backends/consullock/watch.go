package consullock

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/events"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/backend/tickets"
	"github.com/go-dlm/dlm/internal/pace"
)

// A backend has one blocking query per lock, on behalf of its first waiter. The
// query only wakes waiters; Acquire decides whether they hold the lock.
//
// A query on a prefix returns for every change below it. A query on one key returns
// only when that key changes, so watching the ticket ahead wakes one client per release.

const (
	// maxWatches limits the connections for watches. Waiters for further locks poll.
	maxWatches = 32
	// pausePerTicket spaces out the queries that return a whole queue.
	pausePerTicket = 10 * time.Microsecond
)

// watch is a blocking query in flight.
type watch struct {
	target *ticket // nil for the whole lock
	cancel context.CancelFunc
}

// Listen implements [driver.Notifier]. It needs no connection of its own.
func (b *Backend) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	if err := b.ready(ctx); err != nil {
		return err
	}
	return b.events.Listen(ctx, manager, handle)
}

// startWaiting, stopWaiting and wake require the mutex.
func (e *entry) startWaiting() {
	i, _ := slices.BinarySearchFunc(e.lock.waiters, e, func(a, b *entry) int { return cmp.Compare(a.ticket.create, b.ticket.create) })
	e.lock.waiters = slices.Insert(e.lock.waiters, i, e)
}

func (e *entry) stopWaiting() {
	e.woken = false
	if i := slices.Index(e.lock.waiters, e); i >= 0 {
		e.lock.waiters = slices.Delete(e.lock.waiters, i, i+1)
	}
}

func (e *entry) wake() {
	if !e.woken {
		e.woken = true
		e.b.events.Send(e.manager, events.Wake(e.lock.key, e.owner))
	}
}

// serveWaiters wakes the waiters that hold the lock in the kept snapshot, and watches
// for the next one. The caller holds the mutex.
func (l *lock) serveWaiters() {
	for holders := l.snapshot.holders(); len(l.waiters) > 0; l.waiters = l.waiters[1:] {
		e := l.waiters[0]
		ahead, found := l.snapshot.search(e.ticket)
		if !found || ahead < holders {
			e.wake()
		}
		if !found || ahead >= holders {
			if !e.woken { // otherwise its request is about to update the snapshot
				l.startWatch(e, obstacle(l.snapshot.queue[:ahead], e.ticket.Kind))
			}
			return
		}
	}
	l.cancelWatch()
}

// obstacle returns the last ticket that must leave before a waiter can enter. It
// returns nil for a semaphore, where any holder can make room.
func obstacle(ahead []*ticket, kind tickets.Kind) *ticket {
	for _, t := range slices.Backward(ahead) {
		if t.Kind != kind || kind == mutex {
			return t
		}
	}
	return nil
}

// cancelWatch cancels a query that will not return by itself, which closes its connection.
func (l *lock) cancelWatch() {
	if l.watch == nil {
		return
	}
	if t := l.watch.target; t == nil || l.snapshot.contains(t) {
		l.watch.cancel()
	}
}

func (l *lock) startWatch(e *entry, target *ticket) {
	if l.watch != nil {
		if old := l.watch.target; old != target && (old == nil || target == nil || old.create != target.create) {
			l.cancelWatch() // its end starts the next one
		}
		return
	}
	if l.b.watches >= maxWatches {
		return
	}
	ctx, cancel := context.WithCancel(l.b.tasks.Context())
	l.watch = &watch{target: target, cancel: cancel}
	l.b.watches++
	snap := l.snapshot
	l.b.tasks.Go(func() {
		defer cancel()
		if target == nil {
			l.endWatch(ctx, l.awaitChange(ctx, snap))
		} else {
			l.endWatch(ctx, l.awaitDeletion(ctx, e, target))
		}
	})
}

func (l *lock) endWatch(ctx context.Context, err error) {
	if err == nil {
		l.watchFailures = 0
	} else if task.Sleep(ctx, pace.Retry(l.watchFailures+1)) == nil {
		l.watchFailures++
	}
	l.b.mu.Lock()
	defer l.b.mu.Unlock()
	l.watch = nil
	l.b.watches--
	l.serveWaiters()
}

// awaitChange replaces the kept snapshot when any key of the lock changes.
func (l *lock) awaitChange(ctx context.Context, old snapshot) error {
	_ = task.Sleep(ctx, time.Duration(len(old.queue))*pausePerTicket)
	return l.b.block(ctx, old.index, func(q *api.QueryOptions) error {
		snap, _, err := l.b.querySnapshot(l.base, q)
		if err == nil {
			l.b.mu.Lock()
			defer l.b.mu.Unlock()
			l.snapshot = snap
		}
		return err
	})
}

// awaitDeletion wakes a waiter when its obstacle is deleted. It also returns when the query times out.
func (l *lock) awaitDeletion(ctx context.Context, e *entry, t *ticket) error {
	for index := t.mod; ; {
		kv, next, err := l.b.awaitKey(ctx, t.name, index)
		if err != nil || next <= index {
			return err // a server that is behind may not have the ticket yet
		}
		if index = next; kv == nil || kv.CreateIndex != t.create {
			break
		}
	}
	l.b.mu.Lock()
	defer l.b.mu.Unlock()
	if l.snapshot.contains(t) && slices.Contains(l.waiters, e) {
		e.wake()
	}
	l.snapshot = l.snapshot.without(t)
	return nil
}

// awaitKey returns a key, or nil, and its index once that exceeds index or the query times out.
func (b *Backend) awaitKey(ctx context.Context, name string, index uint64) (kv *api.KVPair, next uint64, err error) {
	err = b.block(ctx, index, func(q *api.QueryOptions) error {
		pair, meta, err := b.client.KV().Get(name, q)
		if err = fromConsul(meta, err); err == nil {
			kv, next = pair, meta.LastIndex
		}
		return err
	})
	return kv, next, err
}
