package chaostest

import (
	"context"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/memlock"
)

// Two independent stores behave like a cluster that has split.
func TestVerifyFindsSplitBrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
		defer cancel()
		var h History
		var clients sync.WaitGroup
		var stores [2]*memlock.Backend
		for i := range stores {
			stores[i], _ = memlock.New(memlock.NewStore(), nil)
			m, err := dlm.NewManager(stores[i], nil)
			if err != nil {
				t.Fatal(err)
			}
			defer m.Close(t.Context())
			clients.Go(func() { h.Contend(ctx, m, "k", time.Minute, func() time.Duration { return time.Second }) })
			clients.Go(func() { h.Accumulate(ctx, stores[i], time.Second) })
		}
		clients.Wait()
		err := h.Verify(t.Context(), stores[0])
		if err == nil || !strings.Contains(err.Error(), "overlap") || !strings.Contains(err.Error(), "is lost") {
			t.Errorf("got %v, want an overlap and a lost grant", err)
		}
	})
}
