package drivertest

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
)

var queueCases = slices.Concat(
	both("FirstComeFirstServed", "queue order",
		"a waiter could starve",
		firstComeFirstServed),
	both("TryDoesNotJumpTheQueue", "queue order",
		"callers that try in a loop would starve those that wait their turn",
		tryDoesNotJumpTheQueue),
	[]Case{{
		Name: "Backend/RefusalTellsTheState", Guarantee: "the contract of HeldError",
		Why: "waiters schedule their next poll by the remaining time and their position",
		run: refusalTellsTheState,
	}},
)

func firstComeFirstServed(e *env, open func() locker) {
	lockers := []locker{open(), open(), open()}
	held := e.take(lockers[0], "k", want{})
	e.wantServedInOrder(lockers, longtest.Pick(12, 50), func() { e.drop(held) })
	e.drop(e.take(lockers[0], "k", want{}))
}

// wantServedInOrder queues waiters for "k", calls free, and checks that all of them
// get the key. If the queue is fair, they must get it in order of arrival.
func (e *env) wantServedInOrder(lockers []locker, waiters int, free func()) {
	g := e.group()
	var (
		mu    sync.Mutex
		order []int
	)
	for i := range waiters {
		e.queueFunc(g, lockers[i%len(lockers)], "k", want{}, func(held *grip) {
			mu.Lock()
			order = append(order, i)
			mu.Unlock()
			e.drop(held)
		})
	}
	free()
	g.wait()
	if e.props.FairQueue && !slices.IsSorted(order) {
		e.fatalf("waiters were served in the order %v, want the order of arrival", order)
	}
}

// queueFunc starts a waiter that calls use with its lock, and returns when it
// is in the queue.
func (e *env) queueFunc(g *group, l locker, key string, w want, use func(*grip)) {
	before := e.history.queued(key)
	var got atomic.Bool
	g.start(func() {
		held := e.obtain(l, key, w)
		got.Store(true)
		use(held)
	})
	e.eventually("a waiter is in the queue", func() bool { return e.history.queued(key) > before || got.Load() })
}

func tryDoesNotJumpTheQueue(e *env, open func() locker) {
	if !e.props.FairQueue {
		// Without a fair queue, check only that the waiter is served.
		a, b := open(), open()
		held := e.take(a, "k", want{})
		g := e.group()
		waiter := e.queue(g, b, "k", want{})
		e.drop(held)
		e.drop(awaitGrant(e, waiter, "the grant of the waiter"))
		g.wait()
		return
	}
	// After a release, the key belongs to the waiter even before it polls.
	a, b := e.open(), open()
	lease := a.grant(driver.Request{Key: "k", Owner: "a"})
	waiting := driver.Request{Key: "k", Owner: "w"}
	a.enqueue(waiting)
	a.mustRelease(lease)
	for range 3 {
		e.denied(b, "k", want{})
	}
	a.mustRelease(a.grant(waiting))
	e.drop(e.take(b, "k", want{}))

	// After an expiry, a request without a ticket must not overtake the waiter either.
	e.take(b, "k", want{ttl: e.unit})
	c, d := open(), open()
	g := e.group()
	waiter := e.queue(g, c, "k", want{})
	b.die()
	e.eventuallyWithin(e.patience, "the waiter has the key", func() bool {
		e.denied(d, "k", want{})
		select {
		case held := <-waiter:
			e.denied(d, "k", want{})
			e.drop(held)
			return true
		default:
			return false
		}
	})
	g.wait()
	e.drop(e.take(d, "k", want{}))
}

func refusalTellsTheState(e *env) {
	a, b := e.open(), e.open()
	ttl := e.long
	lease := a.grant(driver.Request{Key: "k", Owner: "a", TTL: ttl})
	check := func(held *driver.HeldError, position int) {
		if held.Holder != lease.Owner || held.Token != lease.Token {
			e.fatalf("the HeldError names %q (token %d), but the holder is %q (token %d)", held.Holder, held.Token, lease.Owner, lease.Token)
		}
		if held.Remaining > lease.TTL && !e.props.SessionLeases {
			e.fatalf("Remaining is %v, which is wrong for a TTL of %v", held.Remaining, lease.TTL)
		}
		e.wantPosition(held, position)
	}
	check(b.refuse(driver.Request{Key: "k", Owner: "try"}), 0)
	tickets := make(map[int64]string)
	ticket := func(owner string, position int) {
		held := b.enqueue(driver.Request{Key: "k", Owner: owner})
		check(held, position)
		if other := tickets[held.Ticket]; held.Ticket != 0 && other != "" {
			e.fatalf("ticket %d was given to %q, and to %q before", held.Ticket, owner, other)
		}
		tickets[held.Ticket] = owner
	}
	for i, owner := range []string{"w1", "w2", "w3"} {
		ticket(owner, i+1)
	}
	check(b.refuse(driver.Request{Key: "k", Owner: "try"}), 0)
	b.withdraw("k", "w1")
	check(b.enqueue(driver.Request{Key: "k", Owner: "w3"}), 2)
	check(b.enqueue(driver.Request{Key: "k", Owner: "w2"}), 1)
	// An owner that has withdrawn rejoins at the end of the queue.
	ticket("w1", 3)
	for _, owner := range []string{"w1", "w2", "w3"} {
		b.withdraw("k", owner)
	}
	a.mustRelease(lease)
}
