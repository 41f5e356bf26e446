package consullock

import (
	"context"
	"time"

	"github.com/go-dlm/dlm/internal/backend/onestore"
)

// agentKey is the context key for the address of the only agent that may get a request.
type agentKey struct{}

// compareAgents fails if the agents belong to different clusters or datacenters. Consul has
// no ID that every token may read, so it looks for the guard key of a new session on each.
// It does that for the first session, and for the first after a move to another agent.
func (b *Backend) compareAgents(ctx context.Context, s *sessionInfo) error {
	if b.agents == nil || len(b.agents.hosts) < 2 {
		return nil
	}
	current := b.agents.current.Load()
	if b.agents.compared.Load() == current {
		return nil
	}
	err := onestore.Check(ctx, b.agents.hosts, time.Since(s.Created)/2, func(ctx context.Context, host string) (found bool, err error) {
		defer pkg.Recover(&err)
		kv, meta, err := b.client.KV().Get(s.GuardKey, consistent(context.WithValue(ctx, agentKey{}, host)))
		return kv != nil, fromConsul(meta, err)
	})
	if err != nil {
		return problem(ProblemClusters, nil, "%v", err)
	}
	if ctx.Err() != nil {
		return noResponse(ctx)
	}
	b.agents.compared.Store(current)
	return nil
}
