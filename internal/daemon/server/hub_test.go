package server

import (
	"strconv"
	"testing"

	"github.com/go-dlm/dlm/driver"
)

func TestBacklogIsBoundedInTotal(t *testing.T) {
	h := newHub(newLedger(DefaultLimits()))
	var cancels []func()
	for i := range maxTotalBacklog/maxBacklog + 1 {
		s, cancel := h.subscribe(strconv.Itoa(i))
		cancels = append(cancels, cancel)
		for range maxBacklog {
			h.deliver(s, driver.Event{})
		}
		if want := i == maxTotalBacklog/maxBacklog; s.missed != want {
			t.Fatalf("subscriber %d has missed events: %v", i, s.missed)
		}
	}
	if h.backlog != maxTotalBacklog+minBacklog {
		t.Errorf("%d events are queued", h.backlog)
	}
	for _, cancel := range cancels {
		cancel()
	}
	if h.backlog != 0 {
		t.Errorf("%d events are left", h.backlog)
	}
}
