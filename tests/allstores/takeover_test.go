package allstores_test

import (
	"context"
	"errors"
	"testing"

	"github.com/go-dlm/dlm"
)

// A store either refuses takeover, or keeps a tick finished after its runner has closed.
func (s store) markOutlivesItsManager(t *testing.T) {
	for _, want := range []error{nil, dlm.ErrHeld} {
		m := s.open(t, nil)
		takeover, err := dlm.NewTakeover(m, "marked", ttl, nil)
		if errors.Is(err, errors.ErrUnsupported) {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
		if err := takeover.Do(t.Context(), "tick", func(context.Context) error { return nil }); !errors.Is(err, want) {
			t.Fatalf("Do returned %v, want %v", err, want)
		}
		if err := m.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := s.open(t, nil).ForceRelease(t.Context(), "marked@tick", 0); err != nil {
		t.Error(err)
	}
}
