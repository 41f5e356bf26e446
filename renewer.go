package dlm

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/lease"
	"github.com/go-dlm/dlm/internal/pace"
)

// errNoResult is the initial error of a renewal, so that a backend which sets no result
// does not appear to have renewed the lease.
var errNoResult = errors.New("dlm: the backend returned no result for this renewal")

// renewer sends a manager's renewals in batches, each from a short-lived goroutine, and
// applies the results. Manager.mu guards its state.
//
// It has three queues, so that renewals which hang or fail do not delay the others.
type renewer struct {
	m        *Manager
	healthy  renewalQueue // the last renewal succeeded
	retrying renewalQueue // the last renewal failed
	isolated renewalQueue // it failed, and this key may be the cause

	overdue      map[*renewalBatch]struct{} // until they return
	latency      pace.Estimate              // of successful batches
	lastAnswered instant                    // when the latest successful batch was sent
	lastPrompt   instant                    // the same for one that took a small part of its patience
}

func newRenewer(m *Manager) renewer {
	return renewer{
		m:            m,
		healthy:      renewalQueue{maxBatch: 256, maxInFlight: 8},
		retrying:     renewalQueue{maxBatch: 256, maxInFlight: 8},
		isolated:     renewalQueue{maxBatch: 1, maxInFlight: 64},
		overdue:      make(map[*renewalBatch]struct{}),
		lastAnswered: -1,
		lastPrompt:   -1,
	}
}

// enqueue queues the renewal of a grant that is not busy.
func (r *renewer) enqueue(g *grant) {
	g.request.busy = true
	switch {
	case g.request.isolated:
		r.isolated.push(g)
	case g.state.Failures() > 0:
		r.retrying.push(g)
	default:
		r.healthy.push(g)
	}
}

// dispatch sends as many queued renewals as the queues' limits allow.
func (r *renewer) dispatch(now instant) {
	for _, q := range [...]*renewalQueue{&r.healthy, &r.retrying, &r.isolated} {
		for grants := q.nextBatch(); grants != nil; grants = q.nextBatch() {
			r.startBatch(q, grants, now)
		}
	}
}

// startBatch sends the renewals of these grants. The call lasts until their last
// deadline, because a late success counts. For a grant that already has such a call
// open, it lasts only until it is overdue.
func (r *renewer) startBatch(q *renewalQueue, grants []*grant, now instant) {
	b := &renewalBatch{
		queue: q, grants: grants, renewals: make([]driver.Renewal, len(grants)),
		sent: now, patience: lease.Never, probes: firstProbes, attached: len(grants),
	}
	var timeout time.Duration
	for i, g := range grants {
		g.request.batch = b
		b.renewals[i] = driver.Renewal{Lease: g.storeLease(), Err: errNoResult}
		if late := g.request.late; late != nil {
			timeout = max(timeout, g.state.RenewalPatience(now, max(r.latency.Slowest(), now-late.sent)))
		} else {
			timeout = max(timeout, g.state.ValidUntil()-now)
			b.patience = min(b.patience, g.state.RenewalPatience(now, r.latency.Slowest()))
		}
	}
	ctx, cancel := context.WithTimeout(r.m.ctx, timeout)
	b.call = newStoreCall(ctx, timeout)
	if b.patience < timeout {
		b.timer = time.AfterFunc(b.patience, func() { r.onOverdue(b) })
	} else {
		b.patience = timeout
	}
	r.m.calls.Go(func() {
		defer cancel()
		r.m.extendBatch(b.call, b.renewals)
		r.finishBatch(b)
	})
}

// finishBatch applies the results of a batch whose call has returned.
func (r *renewer) finishBatch(b *renewalBatch) {
	m := r.m
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.clock.now()
	b.returned = true
	delete(r.overdue, b)
	if b.timer != nil {
		b.timer.Stop()
	}
	renewed := slices.ContainsFunc(b.renewals, func(r driver.Renewal) bool { return r.Err == nil })
	if renewed && b.call.Err() == nil {
		r.noteSuccess(b, now)
	}
	// If the store renewed other grants meanwhile, one key may have spoiled the batch. It is
	// split if that happens twice, because the first may have been lost in an outage that
	// has just ended. One grant is always sent alone, to find out whether the store works.
	overtaken, probe := r.lastPrompt >= b.sent, rand.N(len(b.grants))
	for i, g := range b.grants {
		attached := g.request.batch == b
		if attached {
			b.detach(g)
			g.request.isolated = overtaken && g.request.overtaken || i == probe
			g.request.overtaken = g.request.overtaken || overtaken
		}
		if g.request.late == b {
			g.forgetLate()
		}
		r.applyResult(g, &b.renewals[i], b.sent, now, attached)
	}
	m.keeper.wake()
}

// applyResult updates a grant with the result of a renewal that was sent at sent and
// returned at now. Unless the grant was waiting for this result, a failure is not retried.
func (r *renewer) applyResult(g *grant, result *driver.Renewal, sent, now instant, awaited bool) {
	m, err := r.m, result.Err
	g.expire(now)
	margin := g.state.ValidUntil() - now
	unknown := storeerr.InDoubt(err)
	switch {
	case err == nil:
		g.state.Renew(termOf(&result.Lease, sent), now)
	case unknown:
		g.state.MarkInDoubt(result.Lease.TTL, now)
	}
	if g.state.Phase() == lease.Expired && (err == nil || unknown) {
		// The store may have renewed a lease that nobody uses any more.
		m.cleanLater(leftover{lease: g.storeLease(), giveUp: m.giveUp(g.state.InDoubtUntil())})
	}
	g.loseIfGone(err)
	switch {
	case !g.state.Held():
	case err == nil:
		// Neither a shorter extension nor a response that was overtaken replaces a renewal.
		if result.Lease.TTL >= g.state.TTL() && g.state.ValidUntil()-now > margin {
			g.abandonRenewals()
		}
		r.reportSuccess(g, margin)
	case awaited:
		r.reportFailure(g, err, now)
		r.scheduleRetry(g, now)
	}
	m.keeper.wake()
}

func (r *renewer) reportSuccess(g *grant, margin time.Duration) {
	g.request.lastErr, g.request.isolated, g.request.overtaken = nil, false, false
	event := g.event(EventExtended, g.mode, g.state.TTL())
	event.Margin = margin
	r.m.report(event)
	r.m.keeper.schedule(g)
}

func (r *renewer) reportFailure(g *grant, err error, now instant) {
	g.request.lastErr = err
	event := g.event(EventExtendFailed, g.mode, g.state.TTL())
	event.Margin, event.Err = g.state.ValidUntil()-now, err
	r.m.report(event)
}

func (r *renewer) scheduleRetry(g *grant, now instant) {
	g.state.RenewalFailed(now)
	r.m.keeper.schedule(g)
}

// termOf returns the term of a lease that a request sent at sent has returned.
func termOf(l *driver.Lease, sent instant) lease.Term {
	return lease.Term{Sent: sent, TTL: l.TTL, Age: l.Age}
}
