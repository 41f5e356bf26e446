package dlm

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/lease"
)

// errNoResult is the initial error of a renewal, so that a backend which sets no result
// does not appear to have renewed the lease.
var errNoResult = errors.New("dlm: the backend returned no result for this renewal")

// renewer sends a manager's renewals in batches, each from a short-lived goroutine, and
// applies the results. Manager.mu guards its state.
//
// It has three queues, so that renewals which hang or fail do not delay the others.
type renewer struct {
	m           *Manager
	healthy     renewalQueue // the last renewal succeeded
	retrying    renewalQueue // the last renewal failed
	isolated    renewalQueue // it failed, and this key may be the cause
	lastSuccess instant      // when the store last renewed any grant
}

func newRenewer(m *Manager) renewer {
	return renewer{
		m:           m,
		healthy:     renewalQueue{maxBatch: 256, maxInFlight: 8},
		retrying:    renewalQueue{maxBatch: 16, maxInFlight: 16},
		isolated:    renewalQueue{maxBatch: 1, maxInFlight: 64},
		lastSuccess: -1,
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
		for b := q.nextBatch(); b != nil; b = q.nextBatch() {
			r.startBatch(q, b, now)
		}
	}
}

func (r *renewer) startBatch(q *renewalQueue, b *renewalBatch, now instant) {
	timeout := r.m.cfg.CallTimeout
	for _, g := range b.grants {
		timeout = min(timeout, g.state.RenewalTimeout(now))
		b.renewals = append(b.renewals, driver.Renewal{Lease: g.storeLease(), Err: errNoResult})
	}
	ctx, cancel := context.WithTimeout(r.m.ctx, timeout)
	if len(b.grants) == 1 { // a release must not cancel the renewal of other grants
		b.grants[0].request.cancel = cancel
	}
	r.m.calls.Go(func() {
		defer cancel()
		r.sendBatch(ctx, q, b)
	})
}

// sendBatch is the goroutine of one batch.
func (r *renewer) sendBatch(ctx context.Context, q *renewalQueue, b *renewalBatch) {
	m := r.m
	sent := m.clock.now()
	m.extendBatch(ctx, b.renewals)

	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.clock.now()
	for i, g := range b.grants {
		g.endRequest()
		r.applyResult(g, &b.renewals[i], sent, now)
	}
	q.finishBatch(b)
	m.keeper.wake()
}

// extendBatch calls the backend, and turns a panic into an error.
func (m *Manager) extendBatch(ctx context.Context, batch []driver.Renewal) {
	defer func() {
		if p := recover(); p != nil {
			for i := range batch {
				batch[i].Err = fmt.Errorf("dlm: backend %s panicked: %v", m.props.Name, p)
			}
		}
	}()
	m.backend.Extend(ctx, batch)
}

// applyResult updates a grant with the result of a renewal that was sent at sent and
// returned at now.
func (r *renewer) applyResult(g *grant, result *driver.Renewal, sent, now instant) {
	m, err := r.m, result.Err
	g.expire(now)
	margin := g.state.ValidUntil() - now
	unknown := err != nil && mayHaveApplied(err) && !errors.Is(err, ErrLost)
	switch {
	case err == nil:
		r.lastSuccess = now
		g.state.Renew(termOf(&result.Lease, sent), now)
	case unknown:
		g.state.MarkInDoubt(result.Lease.TTL, now)
	}
	if g.state.Phase() == lease.Expired && (err == nil || unknown) {
		// The store may have renewed a lease that nobody uses any more.
		m.cleanLater(leftover{lease: g.storeLease(), giveUp: m.giveUp(g.state.InDoubtUntil())})
	}
	g.loseIfGone(err)
	if !g.state.Held() {
		return
	}

	event := g.event(EventExtended, g.mode, g.state.TTL())
	event.Margin, event.Err = margin, err
	g.request.lastErr, g.request.isolated = err, false
	if err != nil {
		event.Kind = EventExtendFailed
		g.state.RenewalFailed(now)
		// If the store renewed other grants meanwhile, this batch has a bad key. If it
		// renewed none, one grant in eight is sent alone to find out whether it can.
		g.request.isolated = r.lastSuccess >= sent || rand.N(8) == 0
	}
	m.report(event)
	m.keeper.schedule(g)
	m.keeper.wake()
}

// termOf returns the term of a lease that a request sent at sent has returned.
func termOf(l *driver.Lease, sent instant) lease.Term {
	return lease.Term{Sent: sent, TTL: l.TTL, Age: l.Age}
}
