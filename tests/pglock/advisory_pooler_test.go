package pglock_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/tests/servers"
)

// A probe for transaction pooling that times out is repeated.
func TestAdvisoryPoolerProbeStalls(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	p := servers.StartPgBouncer(t, r.s, "transaction", 1)
	var dials atomic.Int64
	pool := newPool(t, p.URL("postgres"), func(ctx context.Context, network, addr string) (net.Conn, error) {
		if dials.Add(1) == 2 {
			<-ctx.Done()
		}
		return new(net.Dialer).DialContext(ctx, network, addr)
	})
	_, err := r.advisory(pool, nil).Acquire(r.Ctx(), alone("k", "a"))
	if dials.Load() < 3 {
		t.Fatalf("the probe was not repeated; Acquire returned %v", err)
	}
	if err != nil { // a busy machine can stall the second probe, too
		r.wantProblem(err, pglock.ProblemPooling)
	}
}
