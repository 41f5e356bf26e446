package drivertest

import (
	"fmt"
	"time"
)

// The suite treats time in one of two ways. In virtual time it checks when each
// event happens, without tolerance. In real time it checks only order and state,
// and its limits exist to end a case that hangs.

// instant is the shortest wait. In a synctest bubble it ends as soon as all other
// goroutines are blocked.
const instant = time.Nanosecond

// cancelTimeout is how long, in real time, a call may continue after its context
// has ended before the suite reports it as hung.
const cancelTimeout = 5 * time.Second

// maxRuns is how often a case runs if slow calls keep preventing one of its checks.
// A case that fails is never repeated.
const maxRuns = 3

// exact reports whether the case can check times without tolerance: time is
// virtual, and no backend call has taken any of it.
func (e *env) exact() bool { return e.h.virtual && !e.hasLatency.Load() }

// limit returns how long to wait for an event that is due within d.
func (e *env) limit(d time.Duration) time.Duration {
	if e.exact() {
		return d + instant
	}
	return d + e.patience
}

// await receives from a channel that must become ready without delay.
func await[T any](e *env, ch <-chan T, what string) T { return awaitWithin(e, ch, 0, what) }

// awaitWithin receives from a channel that must become ready within d.
func awaitWithin[T any](e *env, ch <-chan T, d time.Duration, what string) T {
	limit := e.limit(d)
	v, ok := awaitFor(ch, limit)
	if !ok {
		e.fatalf("timed out after %v waiting for %s", limit, what)
	}
	return v
}

// awaitGrant receives the grant of a waiter whose turn has come. A waiter that
// gets notifications must have it without delay, and any other by its next poll.
func awaitGrant[T any](e *env, ch <-chan T, what string) T {
	if e.notifies && !e.polls.Load() {
		return await(e, ch, what)
	}
	return awaitWithin(e, ch, e.longestPoll(), what)
}

// longestPoll returns the longest pause between two requests of a waiter.
func (e *env) longestPoll() time.Duration {
	const jitter, sessionPoll = 5 * time.Millisecond, 5 * time.Second
	if e.props.LivenessWindow == 0 {
		return sessionPoll + jitter
	}
	return e.props.LivenessWindow/4 + jitter
}

// awaitFor receives from ch. It returns false if d passes first.
func awaitFor[T any](ch <-chan T, d time.Duration) (v T, ok bool) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case v = <-ch:
		return v, true
	case <-timer.C:
		return v, false
	}
}

// eventually polls a condition that must become true without delay.
func (e *env) eventually(what string, cond func() bool) { e.eventuallyWithin(0, what, cond) }

// eventuallyWithin polls a condition that must become true within d.
func (e *env) eventuallyWithin(d time.Duration, what string, cond func() bool) {
	start := time.Now()
	for pause := time.Millisecond; !cond(); pause = min(2*pause, 50*time.Millisecond) {
		left := e.limit(d) - time.Since(start)
		if left <= 0 {
			e.fatalf("timed out after %v waiting until %s", e.limit(d), what)
		}
		time.Sleep(min(pause, left))
	}
}

// wantElapsed checks, in virtual time, that exactly d has passed since start.
func (e *env) wantElapsed(start time.Time, d time.Duration, what string) {
	if took := time.Since(start); e.exact() && took != d {
		e.fatalf("%s took %v, want %v", what, took, d)
	}
}

// sleepUntil sleeps until t.
func sleepUntil(t time.Time) { time.Sleep(time.Until(t)) }

// awaitExpiry sleeps until the store must have expired a lease that it granted no
// later than granted. A real store's clock may run slow and round up.
func (e *env) awaitExpiry(granted time.Time, ttl time.Duration) { sleepUntil(e.expiry(granted, ttl)) }

// expiry returns the time at which awaitExpiry returns.
func (e *env) expiry(granted time.Time, ttl time.Duration) time.Time {
	if e.exact() {
		return granted.Add(ttl + instant)
	}
	return granted.Add(ttl + ttl/20 + 2*time.Millisecond + e.h.Overrun)
}

// rounding returns by how much a duration that the store reports may differ from
// the one that the suite measures.
func (e *env) rounding() time.Duration {
	if e.exact() {
		return 0
	}
	return 50 * time.Millisecond
}

// ticketLife returns how long a ticket lasts without a refresh, or 0 if tickets
// belong to a session.
func (e *env) ticketLife() time.Duration { return e.props.LivenessWindow / 4 * 3 }

// beforeExpiry runs steps that need a lease or ticket to be alive. It was requested
// at start and lasts for ttl, or indefinitely if ttl is 0.
//
// If it may have expired before the steps ended, the contract allows any result.
// beforeExpiry then marks the case for a repeat and returns false, and the caller must
// not rely on the steps. This cannot happen in exact time, and does not excuse a hung
// call or anything that the history rejects.
func (e *env) beforeExpiry(start time.Time, ttl time.Duration, steps func()) bool {
	err := e.protect(steps)
	took := time.Since(start)
	if !e.exact() && ttl > 0 && took >= ttl-drift(ttl) && took < e.patience {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.unchecked = fmt.Sprintf("%sthe calls took %v, so a lease or ticket of %v may have expired", caseLine(), took, ttl)
		return false
	}
	if err != nil {
		panic(failure{err})
	}
	return true
}
