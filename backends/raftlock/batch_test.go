package raftlock

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/go-dlm/dlm/backends/raftlock/internal/formation"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/batch"
)

func acquireStep(key, owner string) batch.Step { return batch.Step{Request: request(key, owner)} }

func releaseStep(lease driver.Lease) batch.Step { return batch.Step{Release: true, Lease: lease} }

// runSteps checks each step's error, and that a granted lease is the step's own.
func runSteps(ctx context.Context, t *testing.T, b *Backend, steps []batch.Step, want ...error) {
	t.Helper()
	b.RunSteps(ctx, steps)
	for i, s := range steps {
		granted := s.Lease.Key == s.Request.Key && s.Lease.Owner == s.Request.Owner && s.Lease.Token > 0
		if !errors.Is(s.Err, want[i]) || !s.Release && granted != (s.Err == nil) {
			t.Errorf("step %d: got %+v and error %v, want error %v", i, s.Lease, s.Err, want[i])
		}
	}
}

func TestRunSteps(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		leader, follower, _ := c.roles()
		b := c.backend(follower)
		entriesOf := func(steps []batch.Step, want ...error) uint64 {
			synctest.Wait()
			before := c.node(leader).raft.LastIndex()
			runSteps(t.Context(), t, b, steps, want...)
			return c.node(leader).raft.LastIndex() - before
		}
		held, done := grant(t, b, "held", "o"), grant(t, b, "done", "o")
		stale := held
		stale.Token++
		if n := entriesOf(
			[]batch.Step{acquireStep("", "o"), acquireStep("a", "o"), releaseStep(stale), acquireStep("held", "p"), releaseStep(done)},
			driver.ErrInvalid, nil, driver.ErrLost, driver.ErrHeld, nil,
		); n != 1 {
			t.Errorf("a mixed batch took %d entries, want 1", n)
		}

		// An owner that has released needs a second round, which must not repeat the other steps.
		if n := entriesOf(
			[]batch.Step{releaseStep(held), acquireStep("", "o"), acquireStep("done", "o"), acquireStep("b", "o")},
			nil, driver.ErrInvalid, nil, nil,
		); n != 2 {
			t.Errorf("a batch with a returning owner took %d entries, want 2", n)
		}

		large := make([]batch.Step, opsPerRequest+1)
		for i := range large {
			large[i] = acquireStep(fmt.Sprintf("%0512d", i), strings.Repeat("o", 256))
		}
		if n := entriesOf(large, make([]error, len(large))...); n != 2 {
			t.Errorf("a batch above the size of a request took %d entries, want 2", n)
		}

		ended, cancel := context.WithCancel(t.Context())
		cancel()
		runSteps(ended, t, b, []batch.Step{acquireStep("c", "o"), releaseStep(large[0].Lease)}, driver.ErrNotApplied, driver.ErrNotApplied)
		must(t, b.Close())
		runSteps(t.Context(), t, b, []batch.Step{acquireStep("c", "o"), releaseStep(large[0].Lease)}, driver.ErrClosed, driver.ErrClosed)
	})
}

func TestRefusingNodeServesOnlyTheReleasesOfABatch(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		_, follower, _ := c.roles()
		b := c.backend(follower)
		lease := grant(t, b, "held", "o")
		synctest.Wait()
		c.node(follower).refusal.store(&refusal{Cause: formation.ForeignPeer})
		runSteps(t.Context(), t, b, []batch.Step{acquireStep("free", "o"), releaseStep(lease)}, ErrSplitCluster, nil)
	})
}
