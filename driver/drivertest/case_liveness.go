package drivertest

import (
	"cmp"
	"context"
	"time"

	"github.com/go-dlm/dlm/driver"
)

var livenessCases = []Case{
	{
		Name: "Backend/DeadWaitersCostOneWindow", Guarantee: "waiter liveness",
		Why: "each dead waiter would delay the queue by a whole liveness window",
		run: deadWaitersCostOneWindow,
	},
	{
		Name: "Backend/GrantOfADeadWaiterLapses", Guarantee: "waiter liveness, acquisition",
		Why: "a key that is handed to a dead waiter would be blocked for its whole TTL",
		run: grantOfADeadWaiterLapses,
	},
	{
		Name: "Backend/GrantIsConfirmed", Guarantee: "the contract of Acquire and EventGrant",
		Why: "a waiter that has confirmed a hand-over must keep the key for its whole TTL",
		run: grantIsConfirmed,
	},
	{
		Name: "Backend/LiveWaiterKeepsItsPlace", Guarantee: "waiter liveness, queue order",
		Why: "a waiter that refreshes its ticket must keep its position, however long it waits",
		run: liveWaiterKeepsItsPlace,
	},
}

// deadWaitersGone returns the time from which waiters that have died by now must no
// longer block a key that has just been released.
func (e *env) deadWaitersGone() time.Time {
	switch {
	case e.props.LivenessWindow == 0:
		return time.Now().Add(e.patience) // the store decides when their session ends
	case e.exact():
		return e.expiry(time.Now(), e.ticketLife())
	}
	return e.expiry(time.Now(), e.props.LivenessWindow)
}

func deadWaitersCostOneWindow(e *env) {
	const crowd = 10
	a, dead, live := e.open(), e.open(), e.open()
	lease := a.grant(driver.Request{Key: "k", Owner: "a"})
	for range crowd {
		dead.enqueue(driver.Request{Key: "k", Owner: e.name("dead")})
	}
	dead.die()
	live.enqueue(driver.Request{Key: "k", Owner: "live"})
	a.mustRelease(lease)
	held := live.waitUntil(e.deadWaitersGone(), driver.Request{Key: "k", Owner: "live"})
	live.mustRelease(held)
	a.mustRelease(a.wait(driver.Request{Key: "k", Owner: "after"}))
}

func grantOfADeadWaiterLapses(e *env) {
	a, dead, live := e.open(), e.open(), e.open()
	lease := a.grant(driver.Request{Key: "k", Owner: "a"})
	asked := time.Now()
	dead.enqueue(driver.Request{Key: "k", Owner: "dead", TTL: 10 * e.long})
	dead.die()
	a.mustRelease(lease)
	gone, life := e.deadWaitersGone(), e.ticketLife()
	if e.exact() && e.props.FairQueue && life > 0 {
		sleepUntil(asked.Add(life - instant))
		live.enqueue(driver.Request{Key: "k", Owner: "live"})
	}
	held := live.waitUntil(gone, driver.Request{Key: "k", Owner: "live"})
	if e.props.FairQueue && time.Since(asked) < life-drift(life) {
		e.fatalf("a waiter lost its grant %v after its last request, want %v", time.Since(asked), life)
	}
	if e.props.LivenessWindow > 0 && !e.props.SessionLeases {
		// The waiter returns, but has lost its grant.
		dead.refuse(driver.Request{Key: "k", Owner: "dead"})
		dead.withdraw("k", "dead")
	}
	live.mustRelease(held)
	a.mustRelease(a.wait(driver.Request{Key: "k", Owner: "after"}))
}

func grantIsConfirmed(e *env) {
	a, b, c := e.open(), e.open(), e.open()
	n, notified := driver.As[driver.Notifier](b.backend)
	events := make(chan driver.Event, 10)
	if notified {
		ctx, cancel := context.WithCancel(e.ctx)
		defer cancel()
		e.group().start(func() {
			_ = n.Listen(ctx, "m", func(event driver.Event) { events <- event })
		})
		awaitWithin(e, events, e.patience, "EventUp")
	}
	// The first hand-over is confirmed by Acquire.
	lease := a.grant(driver.Request{Key: "k1", Owner: "a"})
	req := driver.Request{Key: "k1", Owner: "b", Manager: "m"}
	b.enqueue(req)
	a.mustRelease(lease)
	confirmed := []driver.Lease{b.grant(req)}
	if notified {
		// The second is confirmed by Extend, if the event carries a lease.
		lease = a.grant(driver.Request{Key: "k2", Owner: "a"})
		req.Key = "k2"
		asked := time.Now()
		if !e.beforeExpiry(asked, e.ticketLife(), func() {
			b.enqueue(req)
			a.mustRelease(lease)
		}) {
			return
		}
		event := await(e, events, "a waiter's notification")
		for event.Lease.Key != "k2" {
			event = await(e, events, "a waiter's notification") // skip a late event for k1
		}
		if event.Kind == driver.EventGrant {
			if !e.beforeExpiry(asked, e.ticketLife(), func() { b.mustExtend(event.Lease, e.long) }) {
				return
			}
			confirmed = append(confirmed, event.Lease)
		} else {
			b.mustRelease(b.grant(req))
		}
	}
	time.Sleep(e.props.LivenessWindow)
	for _, lease := range confirmed {
		c.refuse(driver.Request{Key: lease.Key, Owner: "c"})
		b.mustExtend(lease, e.long)
		b.mustRelease(lease)
	}
}

func liveWaiterKeepsItsPlace(e *env) {
	a, b := e.open(), e.open()
	lease := a.grant(driver.Request{Key: "k", Owner: "a"})
	waiters := []string{"w1", "w2", "w3"}
	tickets := make(map[string]int64)
	refresh := func() {
		for i, owner := range waiters {
			held := b.enqueue(driver.Request{Key: "k", Owner: owner})
			e.wantPosition(held, i+1)
			if old, ok := tickets[owner]; ok && held.Ticket != old {
				e.fatalf("ticket %d changed to %d although it was refreshed in time", old, held.Ticket)
			}
			tickets[owner] = held.Ticket
		}
	}
	// The waiters refresh as often as package dlm does, for longer than a ticket that
	// is not refreshed keeps its position.
	interval := cmp.Or(e.props.LivenessWindow/4, e.unit/2)
	last := time.Now()
	for range 8 {
		start := time.Now()
		if !e.beforeExpiry(last, e.ticketLife(), refresh) {
			return
		}
		last = start
		sleepUntil(start.Add(interval))
	}
	e.beforeExpiry(last, e.ticketLife(), func() {
		a.mustRelease(lease)
		for i, owner := range waiters {
			for _, later := range waiters[i+1:] {
				if e.props.FairQueue {
					b.enqueue(driver.Request{Key: "k", Owner: later})
				}
			}
			b.mustRelease(b.wait(driver.Request{Key: "k", Owner: owner}))
		}
	})
}
