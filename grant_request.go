package dlm

import (
	"context"
	"time"
)

// requestGrace is how long a call waits for a grant's request in flight before it
// goes ahead. An automatic renewal then stays open, and its result still counts.
const requestGrace = 500 * time.Millisecond

// requestState allows a grant one renewal or downgrade request at a time, and one overdue
// renewal beside it. Manager.mu guards it.
type requestState struct {
	busy      bool          // a request is queued or in flight
	isolated  bool          // the next renewal is sent in a batch of its own
	overtaken bool          // a renewal has failed while others succeeded
	queue     *renewalQueue // where the renewal is queued, or nil
	index     int           // its index there
	batch     *renewalBatch // the automatic renewal in flight, or nil
	late      *renewalBatch // an earlier one whose result would still count, or nil
	cancel    func()        // cancels the request in flight, unless that is a batch
	idle      chan struct{} // closed when the request ends; nil if nobody waits for that
	lastErr   error         // of the last renewal
}

// beginRequest marks an idle grant busy with a request that the caller sends. The
// keeper does not renew it until endRequest.
func (g *grant) beginRequest(cancel func()) {
	g.request.busy, g.request.cancel = true, cancel
	g.m.keeper.schedule(g)
}

// endRequest marks the grant idle. The caller must reschedule it.
func (g *grant) endRequest() {
	r := &g.request
	r.busy, r.cancel = false, nil
	if r.idle != nil {
		close(r.idle)
		r.idle = nil
	}
}

// dequeue cancels a renewal that is queued but not yet sent.
func (g *grant) dequeue() {
	if q := g.request.queue; q != nil {
		q.remove(g)
		g.endRequest()
		g.m.keeper.schedule(g)
	}
}

// awaitIdle waits until the grant has no request in flight. It releases Manager.mu
// while it waits. After requestGrace it cancels another call's request, or detaches
// the grant from its batch. A renewal cannot shorten a lease or re-create a released one.
//
// A caller that needs a lock to be held passes its done channel, and others pass nil. If
// that closes first, awaitIdle returns ErrLost, and the caller reports the lock's own error.
func (g *grant) awaitIdle(ctx context.Context, done <-chan struct{}) error {
	g.dequeue()
	var grace <-chan time.Time
	for g.request.busy {
		if g.request.idle == nil {
			g.request.idle = make(chan struct{})
		}
		idle := g.request.idle
		g.m.mu.Unlock()
		if grace == nil {
			timer := time.NewTimer(requestGrace)
			defer timer.Stop()
			grace = timer.C
		}
		var err error
		overdue := false
		select {
		case <-idle:
		case <-grace:
			overdue = true
		case <-done:
			err = ErrLost
		case <-ctx.Done():
			err = withoutLockCause(ctx, ctxErr(ctx)) // a lock's context takes the mutex
		}
		g.m.mu.Lock()
		switch {
		case err != nil:
			return err
		case !overdue:
		case g.request.cancel != nil:
			g.request.cancel()
		case g.request.batch != nil:
			g.request.batch.detach(g)
			g.m.keeper.schedule(g)
			g.m.keeper.wake()
		}
		g.dequeue()
	}
	return nil
}
