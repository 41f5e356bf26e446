package drivertest

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/go-dlm/dlm"
)

var managerCloseCases = []Case{
	{
		Name: "Manager/CloseEndsEverything", Guarantee: "cleanup after a failed acquisition, cancellation, shutdown, loss detection",
		Why: "a process that shuts down would leave its locks to expire, and its goroutines waiting",
		run: closeEndsEverything,
	},
	{
		Name: "Manager/ClosedManagerRefuses", Guarantee: "shutdown",
		Why: "a late call after shutdown must fail cleanly, not reach a store that may be gone",
		run: closedManagerRefuses,
	},
	{
		Name: "Manager/CloseFreesWhatItCan", Guarantee: "release",
		Why: "one failed release would leave all other locks of the process held",
		run: closeFreesWhatItCan,
	},
}

func closeEndsEverything(e *env) {
	a, b, c := e.manage(renewing()), e.manage(renewing()), e.openManaged()
	ttl := e.long
	var locks []*dlm.Lock
	for range 5 {
		locks = append(locks, a.lock(e.name("held"), ttl))
	}
	ctx := locks[0].Context(context.Background())
	blocked := b.lock("k", ttl)
	g := e.group()
	before := e.history.waiting("k")
	for range 3 {
		g.start(func() {
			l, err := a.AcquireLock(e.within(2*e.patience), "k", ttl)
			if l != nil || !errors.Is(err, dlm.ErrClosed) {
				e.fatalf("AcquireLock during Close returned %v, %v; want ErrClosed", l, err)
			}
		})
	}
	e.eventually("three waiters are in the queue", func() bool { return e.history.waiting("k") == before+3 })
	behind := e.queue(g, c, "k", want{})
	begin := time.Now()
	a.shut()
	e.wantElapsed(begin, 0, "Close")
	for _, l := range locks {
		e.isLost(l, 0, dlm.ReasonClosed)
		if !errors.Is(l.Err(), dlm.ErrClosed) {
			e.fatalf("Err of a lock after Close: %v, want ErrClosed to match", l.Err())
		}
		e.drop(e.take(c, l.Key, want{}))
	}
	if !errors.Is(context.Cause(ctx), dlm.ErrLost) {
		e.fatalf("the cause of a lock's context after Close is %v, want ErrLost", context.Cause(ctx))
	}
	b.unlock(blocked)
	e.drop(awaitGrant(e, behind, "the grant of the waiter behind a closed manager's waiters"))
	g.wait()
}

func closedManagerRefuses(e *env) {
	m := e.manage(quick())
	ttl := e.long
	held, released := m.lock("held", ttl), m.lock("released", ttl)
	m.unlock(released)
	m.shut()
	before := m.faults.AllCalls()
	ctx := e.within(e.patience)
	for what, err := range map[string]error{
		"AcquireLock":  second(m.AcquireLock(ctx, "k", ttl)),
		"TryLock":      second(m.TryLock(ctx, "k", ttl)),
		"Acquire":      second(m.Acquire(ctx, "k", ttl, nil)),
		"ReleaseLock":  m.ReleaseLock(ctx, held),
		"ExtendLock":   m.ExtendLock(ctx, held, ttl),
		"GetLock":      second(m.GetLock(ctx, "k")),
		"ListLocks":    second(m.ListLocks(ctx, "", "", 0)),
		"ForceRelease": second(m.ForceRelease(ctx, "k", 0)),
		"Close":        m.Close(ctx),
	} {
		if !errors.Is(err, dlm.ErrClosed) {
			e.fatalf("%s after Close: %v, want ErrClosed", what, err)
		}
	}
	if n := m.faults.AllCalls() - before; n != 0 {
		e.fatalf("%d calls reached the backend of a closed manager", n)
	}
	if m.Properties() != e.props {
		e.fatalf("the properties changed with Close")
	}
}

func closeFreesWhatItCan(e *env) {
	m, b := e.manage(quick()), e.openManaged()
	ttl := e.long
	keys := make([]string, 10)
	for i := range keys {
		keys[i] = e.name("held")
		m.lock(keys[i], ttl)
	}
	// One release is refused, and one hangs until Close times out.
	m.faults.Inject(Fault{Kind: Refuse, Op: OpRelease, Key: keys[2]})
	m.faults.Inject(Fault{Kind: Hang, Op: OpRelease, Key: keys[5]})
	ctx, expire := manualTimeout(e.ctx)
	var err error
	g := e.group()
	g.start(func() { m.once.Do(func() { err = m.Close(ctx) }) })
	e.eventually("the other locks are released", func() bool { return len(e.history.cleanKeys()) == len(keys)-2 })
	ended := time.Now()
	expire()
	g.wait()
	if err == nil || !strings.Contains(err.Error(), keys[2]) || !strings.Contains(err.Error(), keys[5]) {
		e.fatalf("Close with two failed releases: %v, want both named", err)
	}
	e.wantElapsed(ended, 0, "returning from Close after its context ended")
	for i, key := range keys {
		switch {
		case i != 2 && i != 5:
			e.drop(e.take(b, key, want{}))
		case !e.props.SessionLeases: // or it may be gone with the session
			e.denied(b, key, want{})
		}
	}
}
