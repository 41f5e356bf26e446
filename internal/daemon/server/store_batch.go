package server

import (
	"context"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/batch"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

// stepGroup collects one client's acquisitions and releases for a single call of a
// [batch.Runner]. It takes only steps that are admitted without waiting, so none
// delays the others. The rest, and all invalid ones, go through the store one by one.
type stepGroup struct {
	store  *store
	client *access.Client
	start  time.Time
	since  uint64 // see ledger.released

	steps  []batch.Step
	claims []*claim // of each step; nil for a release
}

func (s *store) newStepGroup(ctx context.Context, size int) *stepGroup {
	return &stepGroup{
		store: s, client: access.FromContext(ctx), start: time.Now(), since: s.ledger.sequence.Load(),
		steps: make([]batch.Step, 0, size), claims: make([]*claim, 0, size),
	}
}

// addAcquire reports whether the request was added.
func (g *stepGroup) addAcquire(ctx context.Context, req driver.Request) bool {
	if g.store.checkRequest(g.client, req) != nil {
		return false
	}
	c, err := g.store.reserveNow(ctx, g.client, req)
	if err == nil {
		g.steps, g.claims = append(g.steps, batch.Step{Request: g.store.bind(g.client, req)}), append(g.claims, c)
	}
	return err == nil
}

// addRelease reports whether the release was added.
func (g *stepGroup) addRelease(lease driver.Lease) bool {
	lease, err := bindRelease(g.client, lease)
	if err == nil {
		g.steps, g.claims = append(g.steps, batch.Step{Release: true, Lease: lease}), append(g.claims, nil)
	}
	return err == nil
}

// run returns the steps with their results, as the client may see them.
func (g *stepGroup) run(ctx context.Context) []batch.Step {
	s := g.store
	if i := slices.IndexFunc(g.steps, func(step batch.Step) bool { return step.Release }); i >= 0 {
		began := s.shedder.begin()
		defer func() { s.shedder.end(began, g.steps[i].Err == nil) }()
	}
	s.runner.RunSteps(ctx, g.steps)
	for i := range g.steps {
		step, op := &g.steps[i], "release"
		if !step.Release {
			op, step.Lease.Owner, step.Err = "acquire", g.client.Unbind(step.Lease.Owner), s.claimError(g.client, step.Err)
			s.ledger.settle(g.claims[i], step.Err == nil, s.lifetime(step.Request, step.Err))
		} else if step.Err == nil {
			s.ledger.released(claimID{step.Lease.Key, step.Lease.Owner}, g.since)
		}
		s.metrics.observe(op, g.start, &step.Err)
	}
	return g.steps
}
