package events_test

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/events"
)

func TestQueuedEventsPrecedeClose(t *testing.T) {
	var hub events.Hub
	hub.Send("m", events.Wake("too early", "o"))
	s := hub.Subscribe("m")
	hub.Send("m", events.Wake("a", "o"))
	hub.Send("other", events.Wake("not ours", "o"))
	hub.Broadcast(events.Wake("b", "o"))
	hub.Close()
	var keys []string
	err := s.Deliver(t.Context(), func(e driver.Event) { keys = append(keys, e.Lease.Key) })
	if !errors.Is(err, driver.ErrClosed) || !slices.Equal(keys, []string{"a", "b"}) {
		t.Errorf("got %v and %v", keys, err)
	}
	if err := hub.Listen(t.Context(), "m", nil); !errors.Is(err, driver.ErrClosed) {
		t.Errorf("Listen after Close: %v", err)
	}
}

func TestEndedSubscriptionLeavesItsSuccessor(t *testing.T) {
	var hub events.Hub
	ctx, cancel := context.WithCancel(t.Context())
	err := hub.Listen(ctx, "m", func(driver.Event) {
		hub.Subscribe("m")
		cancel()
	})
	if !errors.Is(err, context.Canceled) || !hub.Listening("m") {
		t.Errorf("got %v, listening: %v", err, hub.Listening("m"))
	}
}
