package dlm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"
)

// overrunTimeout is how long work may run after a loss before OnOverrun is called.
const overrunTimeout = 100 * time.Millisecond

// term is one period of leadership.
type term struct {
	run    *electionRun
	lock   *Lock
	ctx    context.Context
	cancel context.CancelCauseFunc
	over   chan struct{} // closed when the node has resigned
	err    error         // of the release; set before over is closed
	loss   error         // why the term was lost, or nil; set before over is closed
}

// termKey is the context key of an election's term.
type termKey struct{ e *LeaderElection }

// termOf returns the term that ctx belongs to, or nil.
func (e *LeaderElection) termOf(ctx context.Context) *term {
	t, _ := ctx.Value(termKey{e}).(*term)
	return t
}

// errLeaseEnds is the cause of a term that ends because its grace period has begun.
var errLeaseEnds = fmt.Errorf("%w: the leader's lease is about to end: it was not renewed in time, or has reached its maximum hold time", ErrLost)

// lead serves one term, and returns after all its callbacks. It reports whether the
// term ended on request, and the error of the release.
func (e *LeaderElection) lead(ctx context.Context, lock *Lock, cb *ElectionCallbacks) (asked bool, err error) {
	if lock.g != nil { // NewLeaderElection cannot see a wrapped manager's settings
		if err := lock.g.m.cfg.checkTerm(e.cfg.Grace); err != nil {
			_, releaseErr := e.resign(lock)
			return false, errors.Join(err, releaseErr)
		}
	}
	t := &term{lock: lock, over: make(chan struct{})}
	ctx, t.cancel = context.WithCancelCause(ctx)
	defer t.cancel(nil)
	t.ctx = lock.Context(context.WithValue(ctx, termKey{e}, t))
	if t.ctx.Err() != nil || lock.enterSection() != nil {
		_, err := e.resign(lock) // the term ended before it began
		return false, err
	}
	defer lock.exitSection()
	e.setTerm(t)
	defer e.setTerm(nil)

	worked, concluded := make(chan struct{}), make(chan struct{})
	var panicked any
	go func() {
		defer close(concluded)
		panicked = e.conclude(t, cb, worked)
	}()
	defer func() {
		<-concluded
		if panicked != nil {
			panic(panicked)
		}
		asked, err = !errors.Is(context.Cause(t.ctx), ErrLost), t.err
	}()
	func() {
		defer close(worked)
		if cb.OnElected == nil {
			return
		}
		panics := true
		defer func() {
			if panics {
				t.cancel(nil)
			}
		}()
		cb.OnElected(t.ctx, lock.Token)
		panics = false
	}()
	<-t.ctx.Done()
	return false, nil // the deferred function sets the results
}

// conclude waits for the term's context and its work to end, calls OnLost and
// resigns. It returns the value of a panic in OnOverrun or OnLost.
func (e *LeaderElection) conclude(t *term, cb *ElectionCallbacks, worked <-chan struct{}) (panicked any) {
	e.watchLease(t)
	overrun := false
	select {
	case <-worked:
	case <-t.lock.Done():
		timeout := time.NewTimer(overrunTimeout)
		select {
		case <-worked:
		case <-timeout.C:
			overrun = true
		}
		timeout.Stop()
	}
	notified := make(chan struct{})
	go func() {
		defer close(notified)
		defer func() { panicked = recover() }()
		if overrun && cb.OnOverrun != nil {
			cb.OnOverrun(t.lock.Token)
		}
		if cb.OnLost != nil {
			cb.OnLost(t.lock.Token)
		}
	}()
	timer := time.NewTimer(t.lock.TTL)
	defer timer.Stop()
	select {
	case <-notified:
	case <-timer.C: // a callback that hangs must not hold up the others
	case <-t.lock.Done():
	}
	loss, err := e.resign(t.lock)
	t.loss, t.err = cmp.Or(loss, t.loss), err
	close(t.over)
	<-notified
	return panicked
}

// watchLease returns when the term's context has ended. It cancels that context if
// the grace period begins without a renewal.
func (e *LeaderElection) watchLease(t *term) {
	if e.cfg.Grace == 0 {
		<-t.ctx.Done()
		return
	}
	for t.ctx.Err() == nil {
		left := t.lock.untilGrace(e.grace)
		if left <= 0 {
			t.loss = errLeaseEnds
			t.cancel(errLeaseEnds)
			return
		}
		sleep(t.ctx, t.ctx, left)
	}
}

// resign releases the leader's lock. It returns a loss separately from a failed
// release.
func (e *LeaderElection) resign(lock *Lock) (loss, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
	defer cancel()
	err = e.m.ReleaseLock(ctx, lock)
	if errors.Is(err, ErrLost) {
		return err, nil
	}
	return nil, err
}

func (e *LeaderElection) setTerm(t *term) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if t != nil {
		t.run = e.run
	}
	e.term = t
}

// leading returns the current term, or nil if the node is not the leader.
func (e *LeaderElection) leading() *term {
	e.mu.Lock()
	t := e.term
	e.mu.Unlock()
	if t == nil || t.ctx.Err() != nil {
		return nil
	}
	return t
}
