package dlm

import (
	"context"
	"time"

	"github.com/go-dlm/dlm/driver"
)

const (
	// stableSubscription is how long a subscription must last to reset the backoff.
	stableSubscription = 5 * time.Second
	// After a reconnect, the waiters' polls are spread over one millisecond for each
	// waiter, up to maxReconnectSpread.
	maxReconnectSpread = time.Second
)

// subscription is the state of a manager's one Listen call. Manager.mu guards it.
type subscription struct {
	started   bool
	connected bool
	epoch     int // how many times it has connected
}

// subscribe starts the subscription, unless it has been started. The mutex is held.
func (m *Manager) subscribe() {
	if m.notifier == nil || m.subscription.started || m.closed {
		return
	}
	m.subscription.started = true
	m.calls.Go(m.listen)
}

func (m *Manager) subscriptionEpoch() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.subscription.epoch
}

// listen receives notifications, and reconnects until the manager closes.
func (m *Manager) listen() {
	failures := 0
	for m.ctx.Err() == nil {
		start := m.clock.now()
		err := guard(m.ctx, m.props.Name, func(ctx context.Context) error {
			return m.notifier.Listen(ctx, m.id, m.onNotification)
		})
		m.mu.Lock()
		m.subscription.connected = false
		m.mu.Unlock()
		if m.ctx.Err() != nil {
			return
		}
		if m.clock.now()-start > stableSubscription {
			failures = 0
		}
		failures++
		m.observe(Event{Kind: EventStoreError, Op: "listen", Err: err})
		sleep(m.ctx, m.ctx, m.policy.Backoff(failures))
	}
}

// onNotification passes a notification to the waiter or the grant that it concerns.
func (m *Manager) onNotification(e driver.Event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	w := m.waiters[e.Lease.Owner]
	switch {
	case e.Kind == driver.EventUp:
		m.onConnected()
	case w != nil:
		w.notify(&e)
	case e.Kind == driver.EventLost:
		if g := m.grants[e.Lease.Owner]; g != nil && g.key == e.Lease.Key {
			g.loseIfGone(e.Err)
		}
	}
}

// onConnected makes all waiters poll, because they may have missed a notification. The
// mutex is held.
func (m *Manager) onConnected() {
	m.subscription.connected = true
	m.subscription.epoch++
	clear(m.pollers)
	spread := min(time.Duration(len(m.waiters))*time.Millisecond, maxReconnectSpread)
	for _, w := range m.waiters {
		if m.subscription.epoch == 1 {
			w.wake()
		} else {
			time.AfterFunc(m.policy.Rand(spread), w.wake)
		}
	}
}

// notify records a notification for the waiter. Manager.mu is held.
func (w *waiter) notify(e *driver.Event) {
	switch e.Kind {
	case driver.EventGrant:
		w.handOver = e
		w.wake()
	case driver.EventWake:
		w.wake()
	case driver.EventLost:
		w.lost = e.Err
		if w.handOver != nil && lossOf(e.Err, w.key, w.handOver.Lease.Token) != nil {
			w.handOver = nil // the waiter repeats its request
		}
	}
}
