package server

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
)

const (
	// maxBacklog is how many events a subscriber may leave unread.
	maxBacklog = 4096
	// Beyond maxTotalBacklog in all, each subscriber may leave only minBacklog.
	maxTotalBacklog, minBacklog = 1 << 16, 16

	resubscribePause = 200 * time.Millisecond
)

// hub shares one subscription to the store among all clients. On PostgreSQL and
// Redis, each subscription costs a connection.
type hub struct {
	manager string // the daemon's name in the store
	ledger  *ledger

	mu          sync.Mutex
	up          bool
	backlog     int // of all subscribers
	subscribers map[string]*subscriber
}

// subscriber is guarded by hub.mu.
type subscriber struct {
	ready  chan struct{} // signals a change of the fields below
	events []driver.Event
	missed bool // events may have been dropped
}

func newHub(claims *ledger) *hub {
	return &hub{manager: fmt.Sprintf("dlm-serve/%016x", rand.Uint64()), ledger: claims, subscribers: make(map[string]*subscriber)}
}

// run keeps the subscription up until the context ends.
func (h *hub) run(ctx context.Context, notifier driver.Notifier, logger *slog.Logger) {
	for ctx.Err() == nil {
		err := notifier.Listen(ctx, h.manager, h.dispatch)
		if h.markDown() && ctx.Err() == nil {
			logger.Info("resubscribing to store events", "error", err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(resubscribePause):
		}
	}
}

func (h *hub) markDown() (wasUp bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if wasUp, h.up = h.up, false; wasUp {
		for _, s := range h.subscribers {
			s.interrupt()
		}
	}
	return wasUp
}

func (h *hub) dispatch(e driver.Event) {
	manager := h.ledger.managerOf(claimID{e.Lease.Key, e.Lease.Owner})
	h.mu.Lock()
	defer h.mu.Unlock()
	if e.Kind == driver.EventUp {
		h.up = true
		for _, s := range h.subscribers {
			h.deliver(s, e)
		}
	} else if s := h.subscribers[manager]; s != nil {
		h.deliver(s, e)
	}
}

// subscribe replaces any subscriber of the same name. Over a store without
// events, EventUp never comes and the subscriber has to poll.
func (h *hub) subscribe(manager string) (s *subscriber, cancel func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if previous := h.subscribers[manager]; previous != nil {
		previous.interrupt()
	}
	s = &subscriber{ready: make(chan struct{}, 1)}
	h.subscribers[manager] = s
	if h.up {
		h.deliver(s, driver.Event{Kind: driver.EventUp})
	}
	return s, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		s.events, h.backlog = nil, h.backlog-len(s.events)
		if h.subscribers[manager] == s {
			delete(h.subscribers, manager)
		}
	}
}

// take returns and clears the subscriber's events.
func (h *hub) take(s *subscriber) (events []driver.Event, missed bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	select {
	case <-s.ready:
	default:
	}
	events, s.events, h.backlog = s.events, nil, h.backlog-len(s.events)
	return events, s.missed
}

func (h *hub) isUp() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.up
}

func (h *hub) deliver(s *subscriber, e driver.Event) {
	if len(s.events) == maxBacklog || len(s.events) >= minBacklog && h.backlog >= maxTotalBacklog {
		s.interrupt()
		return
	}
	s.events = append(s.events, e)
	h.backlog++
	s.signal()
}

func (s *subscriber) interrupt() {
	s.missed = true
	s.signal()
}

func (s *subscriber) signal() {
	select {
	case s.ready <- struct{}{}:
	default:
	}
}
