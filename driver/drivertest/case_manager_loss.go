package drivertest

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
)

var managerLossCases = []Case{
	{
		Name: "Manager/RenewalKeepsTheLock", Guarantee: "rising tokens, renewal, read-write locking",
		Why: "work that takes longer than the TTL would lose its lock in the middle",
		run: renewalKeepsTheLock,
	},
	{
		Name: "Manager/LossComesAtTheDeadline", Guarantee: "lock deadlines, loss detection",
		Why: "a holder that cannot reach the store must stop before the key is granted again",
		run: lossComesAtTheDeadline,
	},
	{
		Name: "Manager/DeadlineCountsFromTheRequest", Guarantee: "lock deadlines",
		Why: "a delayed response would put the deadline after the lease's expiry in the store",
		run: deadlineCountsFromTheRequest,
	},
	{
		Name: "Manager/FailedRenewalIsNoLoss", Guarantee: "renewal",
		Why: "a single reset connection would end work that has most of its TTL left",
		run: failedRenewalIsNoLoss,
	},
	{
		Name: "Manager/StolenLockIsLost", Guarantee: "loss detection, ownership",
		Why: "a holder whose grant was removed would keep working",
		run: stolenLockIsLost,
	},
	{
		Name: "Manager/HungRenewalSparesOthers", Guarantee: "independent renewals, renewal",
		Why: "one hung renewal would lose all locks of the process",
		run: hungRenewalSparesOthers,
	},
	{
		Name: "Manager/ReleaseEndsRenewal", Guarantee: "ownership, renewal",
		Why: "a renewal after the release would continue forever, or report a false loss",
		run: releaseEndsRenewal,
	},
	{
		Name: "Manager/ReentryIsOneHold", Guarantee: "rising tokens, renewal, read-write locking",
		Why: "nested code would deadlock on its caller's lock, or release it",
		run: reentryIsOneHold,
	},
}

// renewing is the configuration of managers that renew.
func renewing() *dlm.LockConfig {
	return &dlm.LockConfig{RetryInterval: retryInterval, Label: "conformance"}
}

// renewed returns a TTL for a lock that a manager renews during a case.
func (e *env) renewed() time.Duration {
	if e.h.virtual {
		return 3 * e.unit
	}
	return 3 * max(e.unit, time.Second)
}

// wantDeadline checks a lock's deadline against the request that won or renewed it,
// which was sent no later than sent.
func (e *env) wantDeadline(l *dlm.Lock, sent time.Time, what string) {
	got, want := l.Deadline().Sub(sent), l.TTL-drift(l.TTL)
	// A lease on a session can be older than the request.
	if got > want || got < want && e.exact() && !e.props.SessionLeases {
		e.fatalf("the deadline is %v after %s was sent, want %v: the TTL of %v minus the drift margin", got, what, want, l.TTL)
	}
}

// expiresAtDeadline checks that a lock that is not renewed is lost at its deadline.
func (e *env) expiresAtDeadline(l *dlm.Lock) {
	e.isLost(l, time.Until(l.Deadline()), dlm.ReasonExpired)
	if early := time.Until(l.Deadline()); early > 0 {
		e.fatalf("Done was closed %v before the deadline", early)
	}
	e.wantElapsed(l.Deadline(), 0, "closing Done after the deadline")
}

// delayResponse holds back the response to the next call of a kind for d. The
// channel receives the time at which the call was made.
func (m *managed) delayResponse(op Op, d time.Duration) <-chan time.Time {
	sent := make(chan time.Time, 1)
	fault := m.faults.Inject(Fault{Kind: HangAfter, Op: op, Times: 1})
	m.env.group().start(func() {
		defer fault.Remove()
		select {
		case <-fault.Hit():
			sent <- time.Now()
			awaitFor(m.env.ctx.Done(), d)
		case <-m.env.ctx.Done():
		}
	})
	return sent
}

// isHeld checks that a lock is held.
func (e *env) isHeld(l *dlm.Lock) {
	if err := l.Err(); err != nil {
		e.fatalf("the lock on %q is not held: %w", l.Key, err)
	}
	select {
	case <-l.Done():
		e.fatalf("Done of the lock on %q is closed while Err is nil", l.Key)
	default:
	}
	if left := time.Until(l.Deadline()); left <= 0 {
		e.fatalf("the lock on %q is held %v after its deadline", l.Key, -left)
	}
}

// isLost checks that a lock is lost within d, for one of the reasons.
func (e *env) isLost(l *dlm.Lock, d time.Duration, reasons ...dlm.LostReason) {
	awaitWithin(e, l.Done(), d, "the loss of the lock on "+l.Key)
	lost, ok := errors.AsType[*dlm.LostError](l.Err())
	if !ok || !errors.Is(l.Err(), dlm.ErrLost) {
		e.fatalf("Err of a lost lock: %v, want a LostError", l.Err())
	}
	if lost.Key != l.Key || lost.Token != l.Token || !slices.Contains(reasons, lost.Reason) {
		e.fatalf("Err of a lost lock: %#v, want key %q, token %d and one of the reasons %q", lost, l.Key, l.Token, reasons)
	}
}

func renewalKeepsTheLock(e *env) {
	a, b := e.manage(renewing()), e.openManaged()
	ttl := e.renewed()
	l := a.lock("k", ttl)
	var shared *dlm.Lock
	if e.props.SharedMode {
		var err error
		if shared, err = a.Acquire(e.within(e.patience), "s", ttl, &dlm.AcquireOptions{Shared: true}); err != nil {
			e.fatalf("shared lock: %w", err)
		}
	}
	for end := time.Now().Add(longtest.Pick(ttl*3/2, 3*ttl)); time.Now().Before(end); time.Sleep(ttl / 10) {
		e.denied(b, "k", want{})
		e.isHeld(l)
		if shared != nil {
			e.denied(b, "s", want{})
			e.isHeld(shared)
		}
	}
	if l.TTL < ttl || l.Token < 1 {
		e.fatalf("the lock has TTL %v and token %d", l.TTL, l.Token)
	}
	if info, ok := e.open().inspect("k"); ok && (len(info.Holders) != 1 || info.Holders[0].Token != l.Token || info.Holders[0].TTL != l.TTL && !e.props.SessionLeases) {
		e.fatalf("after several renewals the holders are %+v, want token %d and TTL %v", info.Holders, l.Token, l.TTL)
	}
	a.unlock(l)
	if shared != nil {
		a.unlock(shared)
	}
	e.drop(e.take(b, "k", want{}))
}

func lossComesAtTheDeadline(e *env) {
	a, b := e.manage(renewing()), e.openManaged()
	ttl := e.renewed()
	l := a.lock("k", ttl)
	ctx := l.Context(context.Background())
	heal := a.faults.Sever()
	defer heal()
	severed := time.Now()

	// The lock's methods do not block while a renewal hangs.
	g := e.group()
	g.start(func() {
		if err := a.ExtendLock(e.within(ttl/2), l, ttl); err == nil {
			e.fatalf("ExtendLock succeeded on an unreachable store")
		}
	})
	e.isHeld(l)
	e.wantElapsed(severed, 0, "reading the state of a lock")
	e.wantDeadline(l, severed, "the last request that reached the store")
	successor := make(chan *grip, 1)
	e.queueFunc(g, b, "k", want{}, func(next *grip) {
		if l.Err() == nil {
			e.fatalf("the key was granted again (token %d) while its holder's Err was nil", next.token)
		}
		successor <- next
	})
	e.expiresAtDeadline(l)
	await(e, ctx.Done(), "the end of the lock's context")
	if !errors.Is(context.Cause(ctx), dlm.ErrLost) {
		e.fatalf("the cause of the lock's context is %v, want ErrLost", context.Cause(ctx))
	}
	if e.props.SessionLeases {
		heal() // the session lives on, so the manager has to release the key
	}
	next := awaitWithin(e, successor, drift(ttl)+e.longestPoll(), "the grant of the successor")
	if next.token <= l.Token {
		e.fatalf("the successor has token %d, the lost lock %d", next.token, l.Token)
	}
	// A lost lock stays lost.
	if err := a.ExtendLock(e.within(e.patience), l, ttl); !errors.Is(err, dlm.ErrLost) {
		e.fatalf("ExtendLock of a lost lock: %v, want ErrLost", err)
	}
	if err := a.ReleaseLock(e.within(e.patience), l); !errors.Is(err, dlm.ErrLost) {
		e.fatalf("ReleaseLock of a lost lock: %v, want ErrLost", err)
	}
	g.wait()
	heal()
	e.isLost(l, 0, dlm.ReasonExpired)
	e.drop(next)
	a.unlock(a.lock("k", e.long))
}

func deadlineCountsFromTheRequest(e *env) {
	m := e.manage(quick())
	ttl := e.renewed()
	sent := m.delayResponse(OpAcquire, ttl/2)
	l := m.lock("k", ttl)
	e.wantDeadline(l, <-sent, "Acquire")
	e.isHeld(l)
	m.unlock(l)

	// A lease that expired before its response arrived must not become a lock.
	m.delayResponse(OpAcquire, ttl+ttl/4)
	if l, err := m.AcquireLock(e.within(e.patience), "late", ttl); err == nil {
		e.isHeld(l)
		m.unlock(l)
	}

	l = m.lock("extended", ttl)
	time.Sleep(ttl / 8)
	sent = m.delayResponse(OpExtend, ttl/8)
	if err := m.ExtendLock(e.within(e.patience), l, ttl); err != nil {
		e.fatalf("ExtendLock with a delayed response: %w", err)
	}
	e.wantDeadline(l, <-sent, "ExtendLock")
	m.unlock(l)

	// After an automatic renewal with a delayed response, the store becomes unreachable.
	m = e.manage(renewing())
	l = m.lock("renewed", ttl)
	first := l.Deadline()
	renewal := awaitWithin(e, m.delayResponse(OpExtend, ttl/8), ttl/3, "a renewal")
	e.eventuallyWithin(ttl/8, "the renewal moves the deadline", func() bool { return l.Deadline().After(first) })
	defer m.faults.Sever()()
	if e.exact() { // in real time, a second renewal may have succeeded
		e.wantDeadline(l, renewal, "the renewal")
	}
	e.expiresAtDeadline(l)
}

func failedRenewalIsNoLoss(e *env) {
	m, b := e.manage(renewing()), e.openManaged()
	ttl := e.renewed()
	l := m.lock("k", ttl)
	for _, kind := range []FaultKind{Refuse, Fail, Swallow, Hang, HangAfter} {
		fault := m.faults.Inject(Fault{Kind: kind, Op: OpExtend, Times: 1})
		awaitWithin(e, fault.Hit(), ttl/3, "a renewal")
		e.isHeld(l)
		deadline := l.Deadline()
		// A renewal that hangs times out after half of the remaining time.
		due := retryInterval
		if kind == Hang || kind == HangAfter {
			due += time.Until(deadline) / 2
		}
		e.eventuallyWithin(due, "the renewal is retried", func() bool { return l.Deadline().After(deadline) })
		e.isHeld(l)
		e.denied(b, "k", want{})
		fault.Remove()
	}
	m.unlock(l)
	e.drop(e.take(b, "k", want{}))
}

func stolenLockIsLost(e *env) {
	m, thief := e.manage(renewing()), e.open()
	ttl := e.renewed()
	forcer, hasForcer := driver.As[driver.Forcer](thief.backend)
	steal := func(l *dlm.Lock) {
		if !e.props.SessionLeases {
			thief.mustRelease(driver.Lease{Key: l.Key, Owner: l.Value, Token: l.Token})
			return
		}
		if _, err := forcer.ForceRelease(e.within(e.patience), l.Key, l.Token); err != nil {
			e.fatalf("ForceRelease: %w", err)
		}
	}
	if e.props.SessionLeases && !hasForcer {
		// Without ForceRelease, only the end of the session can remove the grant.
		l := m.lock("session", ttl)
		m.client.die()
		e.isLost(l, ttl, dlm.ReasonGone, dlm.ReasonSession, dlm.ReasonExpired)
		return
	}
	// The thief connects first, so that its release does not overlap a renewal.
	thief.mustRelease(thief.grant(driver.Request{Key: "connect", Owner: "thief"}))
	gone := m.lock("gone", ttl)
	steal(gone)
	e.isLost(gone, ttl/3, dlm.ReasonGone) // by the next renewal

	asked := time.Now()
	taken := m.lock("taken", ttl)
	steal(taken)
	next := thief.grant(driver.Request{Key: "taken", Owner: "thief"})
	reasons := []dlm.LostReason{dlm.ReasonTaken}
	if e.props.SessionLeases || time.Since(asked) > ttl/4 {
		reasons = append(reasons, dlm.ReasonGone) // an event or a renewal came before the new grant
	}
	e.isLost(taken, ttl/3, reasons...)
	if err := m.ReleaseLock(e.within(e.patience), taken); !errors.Is(err, dlm.ErrLost) {
		e.fatalf("ReleaseLock of a lost lock: %v, want ErrLost", err)
	}
	thief.mustExtend(next, e.long)
	thief.mustRelease(next)

	// A release also detects the loss.
	quiet := e.manage(quick())
	unaware := quiet.lock("unaware", e.long)
	steal(unaware)
	if err := quiet.ReleaseLock(e.within(e.patience), unaware); !errors.Is(err, dlm.ErrLost) {
		e.fatalf("ReleaseLock of a lock that was removed: %v, want ErrLost", err)
	}

	if !hasForcer {
		return
	}
	forced := m.lock("forced", ttl)
	removed, err := e.manage(quick()).ForceRelease(e.within(e.patience), "forced", forced.Token)
	if err != nil || len(removed) != 1 || removed[0].Owner != forced.Value {
		e.fatalf("ForceRelease: %+v, %v, want %q removed", removed, err, forced.Value)
	}
	e.isLost(forced, ttl/3, dlm.ReasonGone)
}

func hungRenewalSparesOthers(e *env) {
	cfg := renewing()
	m := e.manage(cfg)
	ttl := e.renewed()
	var others []*dlm.Lock
	for range 20 {
		others = append(others, m.lock(e.name("k"), ttl))
	}
	sick := m.lock("sick", ttl)
	fault := m.faults.Inject(Fault{Kind: Hang, Op: OpExtend, Key: "sick"})
	e.expiresAtDeadline(sick)
	lost := time.Now()
	for time.Since(lost) < ttl {
		for _, l := range others {
			e.isHeld(l)
		}
		time.Sleep(ttl / 10)
	}
	fault.Remove()
	for _, l := range others {
		m.unlock(l)
	}
}

func releaseEndsRenewal(e *env) {
	m, b := e.manage(renewing()), e.openManaged()
	ttl := e.renewed()
	// The answer to a renewal is on its way when the lock is released.
	l := m.lock("k", ttl)
	renewal := awaitWithin(e, m.delayResponse(OpExtend, e.unit/8), ttl/3, "a renewal")
	if err := m.ReleaseLock(e.within(e.patience), l); err != nil {
		e.fatalf("ReleaseLock during a renewal: %w", err)
	}
	e.wantElapsed(renewal, e.unit/8, "ReleaseLock, which waits for the renewal in flight,")
	if !errors.Is(l.Err(), dlm.ErrReleased) {
		e.fatalf("Err after Release: %v, want ErrReleased", l.Err())
	}
	calls := m.faults.Calls(OpExtend)
	e.drop(e.take(b, "k", want{}))
	time.Sleep(ttl)
	if n := m.faults.Calls(OpExtend) - calls; n != 0 {
		e.fatalf("%d renewals were sent after the release", n)
	}

	// Releases race with renewals.
	cfg := renewing()
	cfg.RenewInterval = time.Millisecond
	fast := e.manage(cfg)
	for i := range 50 {
		l := fast.lock("k", e.long)
		time.Sleep(time.Duration(i%5) * time.Millisecond / 2)
		e.isHeld(l)
		fast.unlock(l)
		if !errors.Is(l.Err(), dlm.ErrReleased) {
			e.fatalf("Err after Release: %v, want ErrReleased", l.Err())
		}
	}
}

func reentryIsOneHold(e *env) {
	m, b := e.manage(renewing()), e.openManaged()
	ttl := e.renewed()
	ctx := dlm.WithOwner(e.within(e.patience), "me")
	var locks []*dlm.Lock
	for range 3 {
		l, err := m.AcquireLock(ctx, "k", ttl)
		if err != nil {
			e.fatalf("nested AcquireLock: %w", err)
		}
		if len(locks) > 0 && (l.Token != locks[0].Token || l.Value != locks[0].Value) {
			e.fatalf("the nested lock is %v, the outer one %v", l, locks[0])
		}
		locks = append(locks, l)
	}
	if n := m.faults.Calls(OpAcquire); n != 1 {
		e.fatalf("re-entry sent %d Acquire requests, want 1", n)
	}
	// Other owners stay out, of this manager and of others.
	if _, err := m.TryLock(dlm.WithOwner(e.within(e.patience), "you"), "k", ttl); !errors.Is(err, dlm.ErrHeld) {
		e.fatalf("TryLock of another owner: %v, want ErrHeld", err)
	}
	if _, err := m.TryLock(e.within(e.patience), "k", ttl); !errors.Is(err, dlm.ErrHeld) {
		e.fatalf("TryLock without an owner: %v, want ErrHeld", err)
	}
	e.denied(b, "k", want{})
	// The lock is held and renewed until its last handle is released.
	m.unlock(locks[0])
	m.unlock(locks[2])
	for end := time.Now().Add(2 * ttl); time.Now().Before(end); time.Sleep(ttl / 10) {
		e.denied(b, "k", want{})
		e.isHeld(locks[1])
	}
	if !errors.Is(locks[0].Err(), dlm.ErrReleased) {
		e.fatalf("Err of a released handle: %v", locks[0].Err())
	}
	m.unlock(locks[1])
	e.drop(e.take(b, "k", want{}))
}
