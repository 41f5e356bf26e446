package dlm

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/lease"
)

// A batch that is overdue has one of three causes: the store is slow, the request was
// dropped, or one of its keys hangs. Sending all of it again would add load to a slow
// store, so only a few of its grants are sent again, as probes. If a later request
// overtakes the batch, the store is not the cause, and the other grants follow.
const (
	firstProbes = 2
	// probeGrowth multiplies the probes in each round, in case many keys hang.
	probeGrowth = 4
)

// onOverdue is the function of a batch's timer.
func (r *renewer) onOverdue(b *renewalBatch) {
	m := r.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if b.returned || b.attached == 0 {
		return
	}
	defer m.keeper.wake()
	now := m.clock.now()
	r.overdue[b] = struct{}{}
	if r.retryIfOvertaken(b, now) {
		return
	}
	next, probes := lease.Never, b.probes
	for _, g := range b.probeOrder() {
		switch {
		case !g.state.Held():
			b.drop(g)
		case probes > 0:
			probes--
			r.retryUnanswered(b, g, true, now)
		default:
			r.reportFailure(g, noResponse(now-b.sent), now)
			next = min(next, g.state.RenewalPatience(now, now-b.sent))
		}
	}
	if b.attached > 0 {
		b.probes *= probeGrowth
		b.timer.Reset(next)
	}
}

// probeOrder returns the attached grants, the earliest deadline first. Ties are in random
// order, because keys that hang may be neighbors.
func (b *renewalBatch) probeOrder() []*grant {
	grants := slices.DeleteFunc(slices.Clone(b.grants), func(g *grant) bool { return g.request.batch != b })
	rand.Shuffle(len(grants), func(i, j int) { grants[i], grants[j] = grants[j], grants[i] })
	slices.SortStableFunc(grants, func(x, y *grant) int { return cmp.Compare(x.state.ValidUntil(), y.state.ValidUntil()) })
	return grants
}

// noteSuccess records that a batch has renewed a grant, and retries the overdue batches
// that it has overtaken.
func (r *renewer) noteSuccess(b *renewalBatch, now instant) {
	r.latency.Observe(now - b.sent)
	r.m.timeouts.recordRenewal(b.sent, now)
	r.lastAnswered = max(r.lastAnswered, b.sent)
	if now-b.sent <= b.patience/4 {
		r.lastPrompt = max(r.lastPrompt, b.sent)
	}
	for overdue := range r.overdue {
		r.retryIfOvertaken(overdue, now)
	}
}

// retryIfOvertaken reports whether a later request has overtaken an overdue batch, and
// then has its grants retried.
func (r *renewer) retryIfOvertaken(b *renewalBatch, now instant) bool {
	switch {
	case len(b.grants) == 1 || r.lastAnswered < b.sent:
		return false
	case r.lastPrompt >= b.sent:
		// The store is fast, so the batch is stuck. Ending the call yields the results of
		// the keys that do not hang, such as those on other shards.
		b.call.end(context.DeadlineExceeded)
	default:
		for _, g := range b.grants {
			if g.request.batch == b {
				r.retryUnanswered(b, g, false, now)
			}
		}
	}
	return true
}

// retryUnanswered detaches a grant from its overdue batch, and schedules another renewal.
func (r *renewer) retryUnanswered(b *renewalBatch, g *grant, alone bool, now instant) {
	b.detach(g)
	g.state.MarkInDoubt(g.state.TTL(), now)
	if g.state.Held() {
		r.reportFailure(g, noResponse(now-b.sent), now)
		r.scheduleRetry(g, now)
		g.request.isolated = alone
	}
}

func noResponse(waited time.Duration) error {
	err := fmt.Errorf("dlm: no response to the renewal for %v: %w", waited.Round(time.Millisecond), context.DeadlineExceeded)
	return &driver.UnreachableError{Err: err}
}
