package dlm

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/lease"
)

// grant is one lease in the store, and the locks that rest on it: one, or several
// after re-entry. Its methods require Manager.mu.
type grant struct {
	// These fields do not change once the grant is admitted.
	m     *Manager
	key   string
	value string
	token int64
	limit int
	since time.Time // AcquiredAt of its first lock
	owned *ownedKey // its entry in Manager.owned, or nil if it has no owner

	mode     Mode
	locks    []*Lock // those that are held; empty once the lease has ended
	state    lease.State
	timer    timerEntry
	request  requestState
	shutdown shutdownState
	wanted   chan struct{} // see Lock.Wanted; nil until that is called
}

// storeLease returns the grant as the backend identifies it.
func (g *grant) storeLease() driver.Lease {
	return driver.Lease{Key: g.key, Owner: g.value, Token: g.token, TTL: g.state.TTL(), Mode: g.mode}
}

// event returns an event about the grant. It does not need the mutex.
func (g *grant) event(kind EventKind, mode Mode, ttl time.Duration) Event {
	return Event{
		Kind: kind, Key: g.key, Value: g.value, Token: g.token, Mode: mode,
		Time: time.Now(), Since: g.since, TTL: ttl, Permits: g.limit,
	}
}

// remaining returns for how long the store may keep the lease without a renewal. The result is positive.
func (g *grant) remaining(now instant) time.Duration { return max(g.state.StoreExpiry()-now, 1) }

// newLock adds a lock to the grant.
func (g *grant) newLock(now instant) *Lock {
	l := &Lock{
		Key: g.key, Value: g.value, Token: g.token, TTL: g.state.TTL(), Mode: g.mode, AcquiredAt: time.Now(),
		g: g, since: now, nested: !g.since.IsZero(), done: make(chan struct{}),
	}
	if !l.nested {
		g.since = l.AcquiredAt
	}
	g.locks = append(g.locks, l)
	return l
}

// endLock ends l as released. It reports whether the grant has ended with it, and so
// must be released in the store.
func (g *grant) endLock(l *Lock) (last bool) {
	if l.err != nil {
		return true // Release is being retried
	}
	l.end(ErrReleased, false)
	g.locks = slices.DeleteFunc(g.locks, func(other *Lock) bool { return other == l })
	if len(g.locks) > 0 {
		return false
	}
	g.state.End(lease.Released)
	g.unregister()
	return true
}

// limitHold ends the grant maxHold after from at the latest. Zero sets no limit.
func (g *grant) limitHold(from instant, maxHold time.Duration) {
	if maxHold > 0 && g.state.Held() {
		g.state.LimitHold(from, maxHold)
		g.m.keeper.schedule(g)
		g.m.keeper.wake()
	}
}

// expire ends the grant and its locks if the deadline has passed.
func (g *grant) expire(now instant) {
	if !g.state.Expire(now) {
		return
	}
	if g.state.Phase() == lease.HoldExceeded {
		g.signalLoss(ReasonMaxHold, nil)
		return
	}
	cause := g.request.lastErr
	if errors.Is(cause, context.Canceled) {
		cause = errors.New(cause.Error()) // callers take context.Canceled for a release
	}
	g.signalLoss(ReasonExpired, cause)
}

// lose ends the grant and its locks, unless it has already ended.
func (g *grant) lose(reason LostReason, cause error) {
	final := lease.Revoked
	if reason == ReasonExpired {
		final = lease.Expired
	}
	if g.state.End(final) {
		g.signalLoss(reason, cause)
	}
}

// loseIfGone ends the grant if err is the store's report that it is gone.
func (g *grant) loseIfGone(err error) {
	if loss := lossOf(err, g.key, g.token); loss != nil {
		g.lose(loss.Reason, loss.Cause)
	}
}

// signalLoss ends the locks of a grant that was just lost. It does not wait for the store.
func (g *grant) signalLoss(reason LostReason, cause error) {
	m := g.m
	now := m.clock.now()
	err := &LostError{Key: g.key, Token: g.token, Reason: reason, Cause: cause}
	locks := g.locks
	g.unregister()
	for _, l := range locks {
		l.end(err, true)
		if !l.provisional {
			m.report(g.lossEvent(l, now))
		}
	}
	if g.needsCleanup() {
		m.cleanLater(leftover{lease: g.storeLease(), giveUp: m.giveUp(max(now+g.state.TTL(), g.state.InDoubtUntil()))})
	}
}

// lossEvent returns the event of a lock that signalLoss has ended.
func (g *grant) lossEvent(l *Lock, now instant) Event {
	e := l.event(EventLost, now-l.since)
	e.Time, e.Err = e.Time.Add(-max(now-l.finalDeadline, 0)), l.err // a paused process notices late
	if loss, ok := errors.AsType[*LostError](l.err); ok {
		e.Reason = loss.Reason
	}
	if e.Reason == ReasonClosed {
		e.Kept, e.Planned = g.remaining(now), g.shutdown.keep
	}
	return e
}

// needsCleanup reports whether a lost grant must be released in the store. An expired
// lease normally ends there by itself, a drift margin later. It does not if a renewal
// is in doubt or a session keeps it. With deadlock detection, even that margin could
// put its owner into a false wait-for cycle.
func (g *grant) needsCleanup() bool {
	if g.state.Phase() != lease.Expired {
		return g.state.Phase() == lease.HoldExceeded
	}
	props := &g.m.props
	return g.state.InDoubtUntil() > 0 || props.SessionLeases || props.Deadlocks && g.owned != nil
}

// unregister removes a grant that has ended from its manager.
func (g *grant) unregister() {
	m := g.m
	g.locks = nil
	m.keeper.remove(g)
	delete(m.grants, g.value)
	if g.owned != nil {
		if o := m.owned[*g.owned]; o != nil && o.g == g {
			delete(m.owned, *g.owned)
		}
	}
}

// lossOf returns the loss in err if it is that of this key and token, or nil. Any error
// can contain the loss of another lock, as the cause of that lock's context.
func lossOf(err error, key string, token int64) *LostError {
	lost, ok := errors.AsType[*LostError](err)
	if !ok || lost.Key != key || lost.Token != token {
		return nil
	}
	return &LostError{Key: lost.Key, Token: lost.Token, Reason: lost.Reason, Cause: lost.Cause}
}
