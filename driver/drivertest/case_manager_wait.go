package drivertest

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
)

var managerWaitCases = []Case{
	{
		Name: "Manager/CancelledWaitLeavesNothing", Guarantee: "cleanup after a failed acquisition, cancellation, acquisition",
		Why: "the key would be handed to a cancelled waiter and stay unused",
		run: cancelledWaitLeavesNothing,
	},
	{
		Name: "Manager/CancelRacesRelease", Guarantee: "cleanup after a failed acquisition, acquisition",
		Why: "the result of a cancelled acquisition must match the state of the store",
		run: cancelRacesRelease,
	},
	{
		Name: "Manager/ManyGiveUpAtOnce", Guarantee: "cleanup after a failed acquisition, acquisition",
		Why: "a process that is asked to stop ends all its waits at once, and must neither hang nor leave tickets",
		run: manyGiveUpAtOnce,
	},
	{
		Name: "Manager/HandOverIsPrompt", Guarantee: "waiting",
		Why: "every hand-over of a busy key would cost a poll interval",
		run: handOverIsPrompt,
	},
	{
		Name: "Manager/DroppedWakeUpsAreMadeGood", Guarantee: "cancellation, recovery from store failures, waiting",
		Why: "notifications can be lost, so waiters must also poll",
		run: droppedWakeUpsAreMadeGood,
	},
	{
		Name: "Manager/BrokenSubscriptionIsRenewed", Guarantee: "recovery from store failures, waiting",
		Why: "after a failover, the process would get no more notifications",
		run: brokenSubscriptionIsRenewed,
	},
}

func cancelledWaitLeavesNothing(e *env) {
	a, b, c := e.openManaged(), e.manage(quick()), e.openManaged()
	ttl := e.long
	for _, cause := range []error{context.Canceled, context.DeadlineExceeded} {
		held := e.take(a, "k", want{})
		newContext := context.WithCancel
		if errors.Is(cause, context.DeadlineExceeded) {
			newContext = manualTimeout
		}
		ctx, end := newContext(e.within(e.patience))
		g := e.group()
		before := e.history.waiting("k")
		ended := make(chan time.Time, 1)
		late := false // the withdrawal timed out
		gaveUp := make(chan struct{})
		g.start(func() {
			defer close(gaveUp)
			l, err := b.AcquireLock(ctx, "k", ttl)
			if l != nil || !errors.Is(err, cause) || !errors.Is(err, dlm.ErrHeld) {
				e.fatalf("AcquireLock: %v, %v, want no lock and an error that matches %v and ErrHeld", l, err, cause)
			}
			conflict, ok := errors.AsType[*dlm.LockConflictError](err)
			if !ok || conflict.Holder != held.owner {
				e.fatalf("AcquireLock: %#v, want a LockConflictError that names %q", err, held.owner)
			}
			late = e.withdrawalTimedOut(err, await(e, ended, "the end of the context"))
		})
		e.eventually("a waiter is in the queue", func() bool { return e.history.waiting("k") > before })
		behind := e.queue(g, c, "k", want{})
		ended <- time.Now()
		end()
		await(e, gaveUp, "the return of a waiter whose context ended")
		// No ticket is left, so the next one is at the head.
		cl := e.open()
		if late {
			e.eventually("the withdrawal is carried out", func() bool {
				info, ok := cl.inspect("k")
				return !ok || len(info.Waiters) == 1
			})
		}
		if info, ok := cl.inspect("k"); ok && len(info.Waiters) != 1 {
			e.fatalf("the key has %d waiters, want 1: %+v", len(info.Waiters), info.Waiters)
		}
		e.drop(held)
		e.drop(awaitGrant(e, behind, "the grant of the waiter behind one that gave up"))
		g.wait()
		e.free("k")
	}
}

// withdrawTimeout is how long AcquireLock waits for its withdrawal before it leaves
// it to the background.
const withdrawTimeout = 500 * time.Millisecond

// withdrawalTimedOut reports whether an acquisition that was cancelled no earlier than
// the given time left its withdrawal to the background. It may do so only after
// withdrawTimeout.
func (e *env) withdrawalTimedOut(err error, cancelled time.Time) bool {
	if !errors.Is(err, dlm.ErrIndeterminate) {
		return false
	}
	if waited := time.Since(cancelled); waited < withdrawTimeout {
		e.fatalf("AcquireLock gave up on its withdrawal after %v, want %v: %w", waited, withdrawTimeout, err)
	}
	return true
}

func cancelRacesRelease(e *env) {
	a, b := e.openManaged(), e.manage(quick())
	cl := e.open()
	rounds := 100
	if !e.h.virtual {
		rounds = longtest.Pick(20, rounds)
	}
	for round := range rounds {
		held := e.take(a, "k", want{})
		ctx, cancel := context.WithCancel(e.within(e.patience))
		began := time.Now()
		g := e.group()
		before := e.history.waiting("k")
		var l *dlm.Lock
		var err error
		returned := make(chan struct{})
		g.start(func() {
			defer close(returned)
			l, err = b.AcquireLock(ctx, "k", e.long)
		})
		e.eventually("a waiter is in the queue", func() bool { return e.history.waiting("k") > before })
		pause := func() { time.Sleep(time.Duration(rand.IntN(200)) * time.Microsecond) }
		switch round % 5 {
		case 0: // the release comes first, by a little
			g.start(func() {
				pause()
				cancel()
			})
			e.drop(held)
		case 1: // the cancellation comes first
			g.start(cancel)
			pause()
			e.drop(held)
		case 2:
			g.start(cancel)
			e.drop(held)
		default: // cancel while the response to the waiter's request is held back
			fault := b.faults.Inject(Fault{Kind: HangAfter, Op: OpAcquire, Times: 1})
			e.drop(held)
			select {
			case <-fault.Hit():
			case <-returned: // the waiter was granted the key by an event
			}
			if round%5 == 3 {
				fault.Remove()
			}
			cancel()
			g.wait()
			fault.Remove()
		}
		g.wait()
		cancel()
		info, ok := cl.inspect("k")
		switch {
		case err == nil:
			e.isHeld(l)
			if ok && (len(info.Holders) != 1 || info.Holders[0].Owner != l.Value || info.Holders[0].Token != l.Token) {
				e.fatalf("AcquireLock gave %v, but the holders are %+v", l, info.Holders)
			}
			e.denied(a, "k", want{})
			b.unlock(l)
		case l != nil:
			e.fatalf("AcquireLock gave both %v and %w", l, err)
		case !errors.Is(err, context.Canceled):
			e.fatalf("AcquireLock: %w, want context.Canceled", err)
		case e.withdrawalTimedOut(err, began):
			e.free("k")
		case ok && len(info.Holders)+len(info.Waiters) != 0:
			e.fatalf("AcquireLock was cancelled and left %+v", info)
		}
		e.drop(e.take(a, "k", want{}))
	}
}

func manyGiveUpAtOnce(e *env) {
	crowd := longtest.Pick(50, 200)
	a, b, cl := e.openManaged(), e.manage(quick()), e.open()
	held := e.take(a, "k", want{})
	ctx, cancel := context.WithCancel(e.within(e.patience))
	g := e.group()
	var began atomic.Pointer[time.Time]
	var late atomic.Int32
	for range crowd {
		g.start(func() {
			l, err := b.AcquireLock(ctx, "k", e.long)
			start := began.Load()
			switch {
			case l != nil || start == nil || !errors.Is(err, context.Canceled):
				e.fatalf("AcquireLock: %v, %w, want no lock and context.Canceled", l, errors.Join(err))
			case e.withdrawalTimedOut(err, *start):
				late.Add(1)
			}
		})
	}
	e.eventually("all callers are in the queue", func() bool { return e.history.waiting("k") == crowd })
	now := time.Now()
	began.Store(&now)
	cancel()
	g.wait()
	e.wantElapsed(now, 0, "returning from all cancelled calls")
	left := func() int {
		info, _ := cl.inspect("k")
		return len(info.Waiters)
	}
	if late.Load() == 0 && left() != 0 {
		e.fatalf("the key has %d waiters after all have withdrawn", left())
	}
	// Withdrawals that timed out continue in the background.
	e.eventually("the background withdrawals finish", func() bool { return left() == 0 })
	e.drop(held)
	e.free("k")
}

func handOverIsPrompt(e *env) {
	const turns = 12
	lockers := []*managed{e.manage(quick()), e.manage(quick()), e.manage(quick())}
	held := e.take(&managedLocker{lockers[0]}, "k", want{})
	g := e.group()
	served := make(chan time.Time, turns)
	for i := range turns {
		e.queueFunc(g, &managedLocker{lockers[i%len(lockers)]}, "k", want{}, func(held *grip) {
			served <- time.Now()
			e.drop(held)
		})
	}
	if e.notifies {
		// Measure only after the managers have subscribed.
		for _, m := range lockers {
			e.eventually("the manager calls Listen", func() bool { return m.faults.Calls(OpListen) > 0 })
		}
	}
	asked := 0
	for _, m := range lockers {
		asked += m.faults.Calls(OpAcquire)
	}
	begin := time.Now()
	e.drop(held)
	g.wait()
	close(served)
	var last time.Time
	for at := range served {
		last = at
	}
	took := last.Sub(begin)
	if !e.notifies {
		if limit := turns * e.longestPoll(); e.exact() && took > limit {
			e.fatalf("%d hand-overs by polling took %v, want at most %v", turns, took, limit)
		}
		return
	}
	e.wantElapsed(begin, 0, "handing the key from waiter to waiter")
	again := -asked
	for _, m := range lockers {
		again += m.faults.Calls(OpAcquire)
	}
	// Each turn may cost a request, and refreshing the tickets some more.
	if most := turns * (3 + int(8*took/max(e.props.LivenessWindow, time.Second))); again > most {
		e.fatalf("%d hand-overs took %d Acquire requests, want at most %d", turns, again, most)
	}
}

func droppedWakeUpsAreMadeGood(e *env) {
	a, b := e.openManaged(), e.manage(quick())
	b.faults.DropEvents(func(event driver.Event) bool { return event.Kind != driver.EventUp })
	held := e.take(a, "k", want{})
	g := e.group()
	first := e.queue(g, &managedLocker{b}, "k", want{})
	second := e.queue(g, &managedLocker{b}, "k", want{})
	e.drop(held)
	e.drop(awaitWithin(e, first, e.longestPoll(), "the grant of a waiter whose wake-up was dropped"))
	e.drop(awaitWithin(e, second, e.longestPoll(), "the grant of the second waiter whose wake-up was dropped"))
	g.wait()

	// Not even EventUp gets through.
	c := e.manage(quick())
	c.faults.DropEvents(func(driver.Event) bool { return true })
	held = e.take(a, "k", want{})
	first = e.queue(g, &managedLocker{c}, "k", want{})
	e.drop(held)
	e.drop(awaitWithin(e, first, e.longestPoll(), "the grant of a waiter that gets no events"))
	g.wait()
}

func brokenSubscriptionIsRenewed(e *env) {
	a, b := e.openManaged(), e.manage(quick())
	held := e.take(a, "k", want{})
	g := e.group()
	waiter := e.queue(g, &managedLocker{b}, "k", want{})
	if e.notifies {
		e.eventually("the manager calls Listen", func() bool { return b.faults.Calls(OpListen) > 0 })
	}
	// The key is released while the subscription is down.
	fault := b.faults.Inject(Fault{Kind: Fail, Op: OpListen})
	b.faults.BreakListen()
	if e.notifies {
		awaitWithin(e, fault.Hit(), retryInterval, "an attempt to subscribe again")
	}
	e.drop(held)
	fault.Remove()
	e.drop(awaitWithin(e, waiter, e.longestPoll(), "the grant of a waiter whose subscription was broken"))
	g.wait()

	// After resubscribing, notifications arrive again.
	if !e.notifies {
		return
	}
	up := make(chan struct{}, 1)
	var woken atomic.Bool
	b.faults.DropEvents(func(event driver.Event) bool {
		if event.Kind == driver.EventGrant || event.Kind == driver.EventWake {
			woken.Store(true)
		}
		if event.Kind == driver.EventUp {
			select {
			case up <- struct{}{}:
			default:
			}
		}
		return false
	})
	b.faults.BreakListen()
	awaitWithin(e, up, e.patience, "a subscription after the one that was broken")
	// A poll can overtake one notification, but not each.
	woken.Store(false)
	e.eventually("a notification arrives on the new subscription", func() bool {
		held = e.take(a, "k", want{})
		waiter = e.queue(g, &managedLocker{b}, "k", want{})
		e.drop(held)
		e.drop(awaitGrant(e, waiter, "the grant of a waiter with a new subscription"))
		return woken.Load()
	})
	g.wait()
}
