package verifytest

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/memlock"
)

// Independent stores behave like a cluster that has split.
func TestSplitBrainIsFound(t *testing.T) {
	newStore := func() *memlock.Backend {
		b, _ := memlock.New(memlock.NewStore(), nil)
		return b
	}
	synctest.Test(t, func(t *testing.T) {
		run := Start(t, verify.Config{Open: func(context.Context, verify.Target) (verify.Client, error) { return MixTTLs(newStore()) }})
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		var ledger Ledger
		ledger.Accumulate(ctx, newStore(), time.Second)
		if err := ledger.Verify(t.Context(), newStore()); err == nil || !strings.Contains(err.Error(), "is lost") {
			t.Errorf("got %v, want a lost grant", err)
		}
		if r := verify.Check(run.Finish(t.Context())); r.Overlaps == 0 {
			t.Errorf("want overlaps:\n%v", r)
		}
	})
}
