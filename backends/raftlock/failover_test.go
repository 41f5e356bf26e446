package raftlock

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
)

func TestIsolatedLeaderConfirmsNothing(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		leader, _, _ := c.roles()
		b := c.backend(leader)
		lease := grant(t, b, "k", "a")
		c.isolate(leader)
		errs := make(chan error, 4)
		go func() { errs <- extend(b, lease) }()
		go func() { errs <- tryAcquire(b, "free", "a") }()
		go func() { errs <- c.node(leader).Ready(t.Context()) }()
		go func() {
			_, err := b.Inspect(t.Context(), "k")
			errs <- err
		}()
		for range cap(errs) {
			if err := <-errs; !errors.Is(err, ErrNoLeader) || errors.Is(err, driver.ErrNotApplied) {
				t.Errorf("got %v, want no leader and an unknown outcome", err)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := b.Release(ctx, lease)
		wantError(t, err, driver.ErrNotApplied, "cannot reach a majority")
		if _, ok := errors.AsType[*driver.UnreachableError](err); !ok || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want an UnreachableError with the context's error", err)
		}
		wantFinding(t, b, "leader", driver.SeverityCritical)
		wantFinding(t, b, "quorum", driver.SeverityCritical)
	})
}

// wantFinding checks the worst finding of one check.
func wantFinding(t *testing.T, b *Backend, check string, want driver.Severity) {
	t.Helper()
	findings, err := b.Check(t.Context())
	must(t, err)
	worst := -1
	for _, f := range findings {
		if f.Check == check {
			worst = max(worst, int(f.Severity))
		}
	}
	if worst != int(want) {
		t.Errorf("check %q is not %v: %+v", check, want, findings)
	}
}

func TestLostResponses(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		leader, follower, _ := c.roles()
		b := c.backend(follower)
		lease := grant(t, b, "released", "a")
		grant(t, b, "forced", "a")
		c.block(addrOf(leader), addrOf(follower))
		released, forced := make(chan error, 1), make(chan error, 1)
		go func() { released <- b.Release(t.Context(), lease) }()
		go func() {
			_, err := b.ForceRelease(t.Context(), "forced", 0)
			forced <- err
		}()
		synctest.Wait()
		next := grant(t, c.backend(leader), "forced", "next")
		grant(t, c.backend(leader), "released", "next")
		wantError(t, <-forced, nil, "may have been applied")
		c.heal()
		must(t, <-released) // retried, and no loss
		must(t, extend(b, next))
	})
}

func TestAcquireDelayedPastItsWithdrawal(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		leader, follower, other := c.roles()
		c.block(addrOf(follower), addrOf(leader))
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		_, err := c.backend(follower).Acquire(ctx, request("k", "late"))
		wantError(t, err, context.DeadlineExceeded, "")
		must(t, c.backend(other).Release(t.Context(), driver.Lease{Key: "k", Owner: "late"}))
		c.heal()
		grant(t, c.backend(follower), "k", "next")
	})
}

func TestLeaderWithStalledDiskIsReplaced(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		leader, follower, _ := c.roles()
		resume := c.disks[leader].stall()
		defer resume()
		lease := grant(t, c.backend(follower), "k", "a")
		if s := c.node(leader).Stats(); s.Leader || s.HasLeader {
			t.Errorf("the stalled node reports %+v", s)
		}
		resume()
		waitReady(t, c.node(leader))
		must(t, extend(c.backend(leader), lease))
	})
}

// The follower needs a snapshot, and the library's backoff would have reached 10s.
func TestReturningFollowerCountsAtOnce(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		leader, follower, other := c.roles()
		b := c.backend(leader)
		c.kill(follower)
		for i := range 100 {
			grant(t, b, fmt.Sprint(i), "a")
		}
		time.Sleep(13 * time.Second)
		wantFinding(t, b, "quorum", driver.SeverityWarning)
		if first, _ := c.disks[leader].FirstIndex(); first < 50 {
			t.Errorf("the log still starts at entry %d", first)
		}
		c.start(follower)
		c.kill(other)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		must(t, c.node(follower).Ready(ctx))
		if locks := c.node(follower).Stats().Locks; locks != 100 {
			t.Errorf("the follower is ready with %d of 100 locks", locks)
		}
	})
}

func TestCloseTransfersLeadership(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		leader, follower, _ := c.roles()
		listened := make(chan error, 1)
		go func() { listened <- c.backend(follower).Listen(t.Context(), "m", func(driver.Event) {}) }()
		synctest.Wait()
		start := time.Now()
		must(t, errors.Join(c.node(leader).Close(), c.node(leader).Close(), c.node(leader).Err()))
		grant(t, c.backend(follower), "k", "a")
		if took := time.Since(start); took > 300*time.Millisecond {
			t.Errorf("no leader for %v of fake time, as after a crash", took)
		}
		wantError(t, <-listened, nil, "connection to the leader")
		wantError(t, tryAcquire(c.backend(leader), "k", "b"), driver.ErrNotApplied, "has stopped")
	})
}

func TestConcurrentCallsShareEntries(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		leader, follower, _ := c.roles()
		b, before := c.backend(follower), c.node(leader).Stats().Applied
		resume := c.disks[leader].stall()
		var calls sync.WaitGroup
		for i := range 200 {
			calls.Go(func() { _ = tryAcquire(b, fmt.Sprint(i), "a") })
		}
		synctest.Wait()
		resume()
		calls.Wait()
		if s := c.node(leader).Stats(); s.Locks != 200 || s.Applied-before > 2 {
			t.Errorf("%d grants took %d entries, want 200 in at most 2", s.Locks, s.Applied-before)
		}
	})
}
