// Package events queues a backend's events for the managers that listen.
package events

import (
	"context"
	"sync"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// Hub routes events to subscriptions. Sending never blocks and never calls a
// handler, so a backend may send while it holds its own mutex. The zero value
// is ready for concurrent use.
type Hub struct {
	mu            sync.Mutex
	subscriptions map[string]*Subscription
	missed        MissedLosses
	closed        bool
}

// Subscription is the event queue of one [driver.Notifier.Listen] call.
type Subscription struct {
	hub     *Hub
	manager string
	ready   chan struct{}

	// Guarded by hub.mu.
	queue []driver.Event
	err   error
}

// Subscribe starts to queue a manager's events. The caller must call Deliver.
func (h *Hub) Subscribe(manager string) *Subscription {
	s := &Subscription{hub: h, manager: manager, ready: make(chan struct{}, 1)}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		s.fail(driver.ErrClosed)
		return s
	}
	if h.subscriptions == nil {
		h.subscriptions = make(map[string]*Subscription)
	}
	h.subscriptions[manager] = s
	return s
}

// Listen implements [driver.Notifier] for a subscription that is up at once.
func (h *Hub) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	s := h.Subscribe(manager)
	h.Send(manager, driver.Event{Kind: driver.EventUp})
	return s.Deliver(ctx, handle)
}

// Listening reports whether a manager has a subscription.
func (h *Hub) Listening(manager string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.subscriptions[manager] != nil
}

// Send queues an event. Without a subscription, a loss is kept until the next
// EventUp, because a manager subscribes only after its first grant. Other events
// are dropped: waiters poll on EventUp.
func (h *Hub) Send(manager string, event driver.Event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if s := h.subscriptions[manager]; s != nil {
		s.push(event)
	} else if event.Kind == driver.EventLost {
		h.missed.Add(manager, event)
	}
}

// Broadcast queues an event for every subscription.
func (h *Hub) Broadcast(event driver.Event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range h.subscriptions {
		s.push(event)
	}
}

// Fail ends the current subscriptions with err, after their queued events.
func (h *Hub) Fail(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range h.subscriptions {
		s.fail(err)
	}
	clear(h.subscriptions)
}

// Close ends current and later subscriptions with [driver.ErrClosed].
func (h *Hub) Close() {
	h.mu.Lock()
	h.closed = true
	h.mu.Unlock()
	h.Fail(driver.ErrClosed)
}

func (s *Subscription) push(event driver.Event) {
	s.queue = append(s.queue, event)
	if event.Kind == driver.EventUp {
		s.queue = append(s.queue, s.hub.missed.Take(s.manager)...)
	}
	task.Signal(s.ready)
}

func (s *Subscription) fail(err error) {
	s.err = err
	task.Signal(s.ready)
}

// Deliver calls handle for each event, in order, until ctx or the subscription ends.
func (s *Subscription) Deliver(ctx context.Context, handle func(driver.Event)) error {
	defer s.unsubscribe()
	for {
		select {
		case <-s.ready:
		case <-ctx.Done():
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		s.hub.mu.Lock()
		queue, err := s.queue, s.err
		s.queue = nil
		s.hub.mu.Unlock()
		for _, event := range queue {
			handle(event)
		}
		if err != nil {
			return err
		}
	}
}

func (s *Subscription) unsubscribe() {
	s.hub.mu.Lock()
	defer s.hub.mu.Unlock()
	if s.hub.subscriptions[s.manager] == s {
		delete(s.hub.subscriptions, s.manager)
	}
}

// Wake returns the event that makes a waiter repeat its request.
func Wake(key, owner string) driver.Event {
	return driver.Event{Kind: driver.EventWake, Lease: driver.Lease{Key: key, Owner: owner}}
}

// Lost returns the event that ends a grant.
func Lost(key, owner string, token int64, reason driver.LostReason) driver.Event {
	return driver.Event{
		Kind:  driver.EventLost,
		Lease: driver.Lease{Key: key, Owner: owner},
		Err:   &driver.LostError{Key: key, Token: token, Reason: reason},
	}
}
