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

// missedTokens subscribes, and returns the tokens of the losses that follow EventUp.
func missedTokens(t *testing.T, hub *events.Hub, manager string) (tokens []int64) {
	t.Helper()
	s := hub.Subscribe(manager)
	hub.Broadcast(driver.Event{Kind: driver.EventUp})
	hub.End(manager, driver.ErrClosed)
	up := false
	_ = s.Deliver(t.Context(), func(e driver.Event) { // returns the error of End
		up = up || e.Kind == driver.EventUp
		if loss, ok := errors.AsType[*driver.LostError](e.Err); ok && up {
			tokens = append(tokens, loss.Token)
		}
	})
	return tokens
}

func TestLossWaitsForASubscription(t *testing.T) {
	var hub events.Hub
	for token, manager := range []string{"a", "b", "a"} {
		hub.Send(manager, events.Lost("k", "o", int64(token+1), driver.ReasonGone))
	}
	for _, c := range []struct {
		manager string
		want    []int64
	}{{"a", []int64{1, 3}}, {"a", nil}, {"b", []int64{2}}} {
		if got := missedTokens(t, &hub, c.manager); !slices.Equal(got, c.want) {
			t.Errorf("%s got the losses %v, want %v", c.manager, got, c.want)
		}
	}
}

func TestOnlyTheLatestMissedLossesAreKept(t *testing.T) {
	var hub events.Hub
	for token := range int64(12_000) {
		hub.Send("m", events.Lost("k", "o", token+1, driver.ReasonGone))
	}
	if got := missedTokens(t, &hub, "m"); len(got) != 10_000 || got[9_999] != 12_000 {
		t.Errorf("got %d losses, want the last 10,000", len(got))
	}
}
