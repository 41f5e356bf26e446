package redislock_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/rollback"
)

// A request finds its own grant, which no replica has. It must not succeed, even if the lease is
// long enough already. WAIT covers only what its own connection has done, so another client
// writes the grant.
func TestRepeatedRequestNeedsItsOwnAcknowledgement(t *testing.T) {
	t.Parallel()
	g, _ := startOpenGroup(t, 2)
	clients := map[string]*redislock.Backend{
		"replicas": g.backend(0, redislock.Options{Replicas: 1, ReplicaTimeout: missingAckTimeout}),
		"safe":     g.backend(0, impatient),
	}
	unreplicated := g.backend(0, redislock.Options{})
	for _, replica := range g.nodes[1:] {
		replica.Pause()
	}
	ctx := rollback.Forbid(t.Context())
	for name, b := range clients {
		for shape, req := range lockShapes {
			t.Run(name+"/"+shape, func(t *testing.T) {
				req.Key, req.Owner, req.TTL = t.Name(), "holder", time.Hour
				lease := mustAcquire(t, unreplicated, req)
				req.TTL, lease.TTL = time.Minute, time.Minute
				for range 2 {
					batch := []driver.Renewal{{Lease: lease}}
					b.Extend(ctx, batch)
					wantProblem(t, batch[0].Err, redislock.ProblemAcknowledgement)
					_, err := b.Acquire(ctx, req)
					wantProblem(t, err, redislock.ProblemAcknowledgement)
				}
				switch shape {
				case "exclusive":
					_, err := b.AcquireAll(ctx, []driver.Request{req})
					wantProblem(t, err, redislock.ProblemAcknowledgement)
				case "permit":
					_, err := b.Resize(ctx, req, req.Limit+1)
					wantProblem(t, err, redislock.ProblemAcknowledgement)
				}
			})
		}
	}
}
