package dlm

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/lease"
)

// withdrawTimeout is how long a failed acquisition waits for its withdrawal before it
// leaves that to the cleaner.
const withdrawTimeout = 500 * time.Millisecond

// The cleaner starts with up to minCleaners goroutines, so that a request which hangs does
// not delay the rest. Each success adds one and each failure removes one. A backlog thus
// clears quickly on a slow store, and a store that is down gets few requests.
const (
	minCleaners = 4
	maxCleaners = 128
)

// cleaner retries failed releases and withdrawals in the background, until they succeed
// or the store has dropped the lease by itself. Its goroutines run only while it has work.
type cleaner struct {
	mu      sync.Mutex
	queue   []leftover
	running int
}

// leftover is a lease or a ticket that may remain in the store.
type leftover struct {
	lease  driver.Lease
	giveUp instant
	lock   *Lock // whose Release failed, or nil
}

// cleanLater passes a leftover to the cleaner. A lease without a token stands for any
// grant or ticket with its value.
func (m *Manager) cleanLater(left leftover) {
	c := &m.cleaner
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queue = append(c.queue, left)
	c.grow(m, minCleaners)
}

// grow starts a goroutine if there is work and fewer than limit are running. The mutex is held.
func (c *cleaner) grow(m *Manager, limit int) {
	if len(c.queue) > 0 && c.running < limit && m.ctx.Err() == nil {
		c.running++
		m.calls.Go(func() { c.run(m) })
	}
}

// giveUp returns when to stop retrying the release of a lease with this expiry. A lease
// that belongs to a session does not expire.
func (m *Manager) giveUp(expiry instant) instant {
	if m.props.SessionLeases {
		return lease.Never
	}
	return expiry
}

// run releases leftovers until there are none, or until the manager closes.
func (c *cleaner) run(m *Manager) {
	failures := 0
	for {
		c.mu.Lock()
		if len(c.queue) == 0 || m.ctx.Err() != nil || failures > 0 && c.running > minCleaners {
			c.running--
			c.mu.Unlock()
			return
		}
		next := c.queue[0]
		c.queue = c.queue[1:]
		c.mu.Unlock()

		if m.clock.now() >= next.giveUp {
			continue
		}
		err := m.clean(m.ctx, next)
		if err == nil || unrecoverable(err) && m.ctx.Err() == nil {
			failures = 0
			c.mu.Lock()
			c.grow(m, maxCleaners)
			c.mu.Unlock()
			continue
		}
		m.report(Event{Kind: EventStoreError, Op: "withdraw", Key: next.lease.Key, Err: err})
		c.mu.Lock()
		c.queue = append(c.queue, next)
		c.mu.Unlock()
		failures++
		sleep(m.ctx, m.ctx, m.policy.Backoff(failures))
	}
}

// clean releases one leftover.
func (m *Manager) clean(ctx context.Context, left leftover) error {
	err := m.releaseOnce(ctx, left.lease)
	if l := left.lock; l != nil && err == nil {
		m.mu.Lock()
		if !l.release.final {
			l.release.finish(nil)
		}
		m.mu.Unlock()
		m.observeLease(l.event(EventReleased, 0))
	}
	if lossOf(err, left.lease.Key, left.lease.Token) != nil {
		return nil
	}
	return err
}

// finish makes a last attempt at each leftover, and returns the failures.
func (c *cleaner) finish(ctx context.Context, m *Manager) error {
	c.mu.Lock()
	queue := c.queue
	c.queue = nil
	c.mu.Unlock()
	return releaseEach(queue, func(left leftover) error {
		if m.clock.now() >= left.giveUp {
			return nil
		}
		if err := m.clean(ctx, left); err != nil {
			return fmt.Errorf("withdraw from %q: %w", left.lease.Key, err)
		}
		return nil
	})
}

// withdraw removes the ticket or grant of a failed acquisition, even if ctx has ended.
// If the store does not confirm that in time, it passes the work to the cleaner and
// returns an error.
func (m *Manager) withdraw(ctx context.Context, req *driver.Request) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawTimeout)
	defer cancel()
	anyToken := driver.Lease{Key: req.Key, Owner: req.Owner, Mode: req.Mode}
	err := m.releaseOnce(ctx, anyToken)
	if err == nil {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.wakeFirstPoller(req.Key) // it may have been a grant
		return nil
	}
	m.observe(Event{Kind: EventStoreError, Op: "withdraw", Key: req.Key, Err: err})
	giveUp := m.giveUp(m.clock.now() + max(req.TTL, 2*m.props.LivenessWindow) + m.timeouts.current().timeout)
	m.cleanLater(leftover{lease: anyToken, giveUp: giveUp})
	return unconfirmed("withdrawal", err)
}

// unconfirmed describes a step that cleaned up after a failed call, and itself failed with
// err. If withdrawTimeout ended the step, err stays text: a caller would otherwise conclude
// that its own context has ended.
func unconfirmed(step string, err error) error {
	if interrupted(err) {
		return fmt.Errorf("%w: %s: %s", ErrIndeterminate, step, err.Error())
	}
	return fmt.Errorf("%w: %s: %w", ErrIndeterminate, step, err)
}
