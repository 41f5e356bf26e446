package allstores_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/sharing"
	"github.com/go-dlm/dlm/tests/servers"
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

// Two standbys are listed while the job runs, and no longer when they have skipped it.
func (s store) standbysAreListed(t *testing.T) {
	reader := s.open(t, nil)
	listed := func(want int) func() bool {
		return func() bool {
			info, err := reader.GetLock(t.Context(), "listed@tick"+sharing.StandbySuffix)
			return err == nil && len(sharing.Standbys(info)) == want
		}
	}
	var calls sync.WaitGroup
	var runs atomic.Int32
	running, finish := context.WithCancel(t.Context())
	defer calls.Wait()
	defer finish()
	for range 3 {
		takeover, err := dlm.NewTakeover(s.open(t, nil), "listed", ttl, nil)
		if errors.Is(err, errors.ErrUnsupported) {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
		calls.Go(func() {
			err := takeover.Do(t.Context(), "tick", func(context.Context) error {
				runs.Add(1)
				<-running.Done()
				return nil
			})
			if err != nil && !errors.Is(err, dlm.ErrHeld) {
				t.Error(err)
			}
		})
	}
	servers.Until(t, "two standbys are listed", listed(2))
	finish()
	calls.Wait()
	servers.Until(t, "no standby is listed", listed(0))
	if runs.Load() != 1 {
		t.Errorf("the job ran %d times", runs.Load())
	}
	if _, err := reader.ForceRelease(t.Context(), "listed@tick", 0); err != nil {
		t.Error(err)
	}
}
