package dlm

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm/internal/lease"
	"github.com/go-dlm/dlm/internal/pace"
)

// callTimeouts gives store calls their timeout. While calls are slow it is longer than
// usual, because a timeout would discard a good response and the retry would add load.
type callTimeouts struct {
	usual, long storeCalls

	all      pace.Estimate // including calls that failed or timed out
	answered pace.Estimate
}

// setUp sets the timeouts. Only the default one is ever doubled: a user may rely on a
// limit that was chosen.
func (t *callTimeouts) setUp(timeout time.Duration, chosen bool) {
	t.usual.timeout, t.long.timeout = timeout, 2*timeout
	if chosen {
		t.long.timeout = timeout
	}
}

// current returns the list for a call that begins now.
func (t *callTimeouts) current() *storeCalls {
	if t.all.Patience(0, t.long.timeout) > t.usual.timeout {
		return &t.long
	}
	return &t.usual
}

// record notes a call that was sent at sent and returned err at now.
func (t *callTimeouts) record(sent, now instant, err error) {
	answered := err == nil || errors.Is(err, ErrHeld)
	t.all.Observe(now - sent)
	if answered {
		t.answered.Observe(now - sent)
	}
}

// recordRenewal notes a successful renewal. Often that is a holder's only request before
// its release. It can outlast any other call, so it counts for at most their timeout.
func (t *callTimeouts) recordRenewal(sent, now instant) {
	t.all.Observe(min(now-sent, t.long.timeout))
}

func (t *callTimeouts) close() {
	t.usual.close()
	t.long.close()
}

// refreshContext limits a waiter's request. One that hangs must be repeated before the
// ticket expires, unless the store needs longer than that for every request.
func (m *Manager) refreshContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, m.timeouts.all.Patience(m.policy.RefreshInterval(), lease.Never))
}

// busyError is the refusal of a store that says when to return.
type busyError interface {
	error
	RetryAfter() time.Duration
}

// retryDelay returns the pause before a new acquisition is retried after err.
func (m *Manager) retryDelay(err error, failures int) time.Duration {
	delay := m.policy.Backoff(failures)
	if busy, ok := errors.AsType[busyError](err); ok {
		// Callers that were refused together must not return together.
		delay += busy.RetryAfter() + m.policy.Rand(busy.RetryAfter()/2+1)
	}
	return delay
}
