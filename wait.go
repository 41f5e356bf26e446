package dlm

import (
	"context"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/lease"
)

// waiter receives the notifications for an acquisition, until it fails or its grant is
// admitted.
type waiter struct {
	wakeup chan struct{} // capacity 1; nil if the acquisition does not wait
	key    string
	mode   Mode

	// Manager.mu guards these fields.
	handOver *driver.Event // the last EventGrant, until the acquisition takes it
	lost     error         // from the last EventLost, which can overtake the grant
	ticket   int64         // its sort key in Manager.pollers
}

func (w *waiter) wake() {
	select {
	case w.wakeup <- struct{}{}:
	default:
	}
}

// wait sleeps until a notification or the next poll. It returns the grant if the key was
// handed over, and nil, nil to repeat the request.
func (a *acquisition) wait(ctx context.Context) (*grant, error) {
	m := a.m
	if !a.queued {
		a.queued, a.queuedAt = true, a.ticket.Sent
		m.observe(Event{Kind: EventWaiting, Key: a.req.Key, Mode: a.req.Mode})
	}
	m.mu.Lock()
	m.subscribe()
	resubscribed := m.subscription.epoch != a.epoch
	rank := 0
	if !m.subscription.connected {
		rank = m.rankPoller(a.waiter, a.ticket.Number)
	}
	m.mu.Unlock()
	if resubscribed {
		return nil, nil // a notification may have been missed since the request
	}

	timer := time.NewTimer(m.policy.PollDelay(a.ticket, rank))
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return nil, a.ended(ctx)
	case <-m.ctx.Done():
		return nil, a.ended(ctx)
	case <-timer.C:
	case <-a.waiter.wakeup:
	}
	return a.takeHandOver(), nil
}

// backOff sleeps after a waiter's request has failed. It returns as wait does.
//
// A notification shows that the store is reachable, and that the key may be free. It ends
// the sleep and earns one more attempt, but only once between two responses, so that
// notifications can neither add load nor make the retries endless.
func (a *acquisition) backOff(ctx context.Context) (*grant, error) {
	wakeup := a.waiter.wakeup
	if a.notified {
		wakeup = nil
	}
	timer := time.NewTimer(a.m.policy.WaiterBackoff(a.failures))
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-a.m.ctx.Done():
	case <-timer.C:
	case <-wakeup:
		a.notified = true
		a.failures--
		return a.takeHandOver(), nil
	}
	return nil, a.ended(ctx)
}

// takeHandOver returns the grant that a notification has delivered, or nil if there is
// none that can be used without another request.
func (a *acquisition) takeHandOver() *grant {
	m := a.m
	m.mu.Lock()
	e := a.waiter.handOver
	a.waiter.handOver = nil
	m.mu.Unlock()
	if e == nil {
		return nil
	}
	now := m.clock.now()
	state, ok := m.policy.HandOver(a.ticket, lease.HandOver{Ticket: e.Ticket, TTL: e.Lease.TTL, Age: e.Lease.Age}, now, m.timeouts.answered.Slowest())
	if !ok {
		return nil
	}
	return a.newGrant(e.Lease.Token, &state, now)
}

func (m *Manager) addWaiter(req *driver.Request) *waiter {
	w := &waiter{key: req.Key, mode: req.Mode}
	if req.Enqueue {
		w.wakeup = make(chan struct{}, 1)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.waiters[req.Owner] = w
	return w
}

func (m *Manager) removeWaiter(value string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.forgetWaiter(value)
}

// forgetWaiter removes a waiter, and returns it and the pollers behind it. The mutex is held.
func (m *Manager) forgetWaiter(value string) (w *waiter, behind []*waiter) {
	w = m.waiters[value]
	delete(m.waiters, value)
	pollers := m.pollers[w.key]
	i := slices.Index(pollers, w)
	if i < 0 {
		return w, nil
	}
	if pollers = slices.Delete(pollers, i, i+1); len(pollers) == 0 {
		delete(m.pollers, w.key)
	} else {
		m.pollers[w.key] = pollers
	}
	return w, pollers[i:]
}

// rankPoller sorts a waiter into its key's pollers by ticket, and returns its place,
// starting at 1. Later places poll less often, so a hundred waiters send about ten times
// the requests of one. If the store does not number tickets, every waiter is first.
// The mutex is held.
func (m *Manager) rankPoller(w *waiter, ticket int64) int {
	if ticket == 0 {
		return 1
	}
	pollers := m.pollers[w.key]
	if i := slices.Index(pollers, w); i >= 0 {
		if w.ticket == ticket {
			return i + 1
		}
		pollers = slices.Delete(pollers, i, i+1)
	}
	w.ticket = ticket
	i := len(pollers)
	for i > 0 && pollers[i-1].ticket > ticket {
		i--
	}
	m.pollers[w.key] = slices.Insert(pollers, i, w)
	return i + 1
}

// wakeFirstPoller is called when this manager has freed a key, which the store may have
// handed to that waiter. The mutex is held.
func (m *Manager) wakeFirstPoller(key string) {
	if pollers := m.pollers[key]; len(pollers) > 0 {
		pollers[0].wake()
	}
}

// wakeNextPollers is called when a poller has been granted its key in this mode. The next
// one has moved up and may have been granted too, as may all readers that follow a
// reader. The mutex is held.
func wakeNextPollers(granted Mode, behind []*waiter) {
	for _, w := range behind {
		w.wake()
		if granted == Exclusive || w.mode == Exclusive {
			return
		}
	}
}
