package clients_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/clients/agent"
	"github.com/go-dlm/dlm/tests/servers"
)

// wantOutcome requires an error, for which the client names the outcome as Go does.
func (c *call) wantOutcome(kind agent.ErrorKind, outcome dlm.Outcome) {
	c.s.Helper()
	if reply := c.want(kind); reply.Outcome != outcome.String() {
		c.s.Errorf("%v: the outcome of %q is %q, want %q", c, reply.Message, reply.Outcome, outcome)
	}
}

// outcomes ends blocks in each way that a caller must tell apart before it retries.
func outcomes(s *scene) {
	g, busy := s.startGateway(), s.key("busy")
	c := s.open(urlOf(g.addrs))
	s.goLock(busy, nil)
	failOnBusyKey := func(lock *call) *call { return c.send(agent.Request{Op: "release", Lock: lock.ID, Key: busy}) }
	holdAndLose := func(name string) *call {
		lock := c.hold(agent.Request{Key: s.key(name)})
		_, err := s.manager.ForceRelease(s.bounded(), lock.Key, lock.token())
		must(s, err)
		return lock
	}

	c.acquire(agent.Request{Key: busy, Try: true}).wantOutcome(agent.Held, dlm.OutcomeNotRun)
	failOnBusyKey(c.hold(agent.Request{Key: s.key("nested")})).wantOutcome(agent.Held, dlm.OutcomeRan)
	holdAndLose("lost").release().wantOutcome(agent.Lost, dlm.OutcomeRanUnprotected)
	// Python raises the block's exception, and TypeScript a LostError with it as the cause.
	if reply := failOnBusyKey(holdAndLose("lost and failed")).reply(); reply.Outcome != dlm.OutcomeRanUnprotected.String() {
		s.Errorf("a block that failed after a loss gives %+v", reply)
	}

	unreleased := c.hold(agent.Request{Key: s.key("unreleased")})
	g.denyReleases.Store(true)
	unreleased.release().want(agent.OK)
	s.wantHolders(unreleased.Key, unreleased.token())
}

// pauseGrants restores a snapshot, after which the cluster grants nothing for a day.
func pauseGrants(t *testing.T, c *cluster) {
	file := filepath.Join(t.TempDir(), "snapshot")
	for _, command := range []string{"snapshot", "restore"} {
		output, err := servers.ChildCommand(t.Context(), dlmPath, "cluster", command, file, "--backend", c.url).CombinedOutput()
		if err != nil {
			t.Errorf("dlm cluster %s: %v\n%s", command, err, output)
		}
	}
}

// pausedGrants requires that a waiter learns of the pause: from a warning, and in Go from its error.
func pausedGrants(s *scene) {
	const cause = "grants are paused"
	a, log := startLoggingAgent(s.T, s.language)
	c := s.openOn(a, s.url)
	c.send(agent.Request{Op: "get", Key: s.key("k")}).want(agent.OK) // it has reached a daemon, so its wait has no end
	s.awaitFault()
	waiter := c.acquire(agent.Request{Key: s.key("k")})

	ctx := s.bounded()
	_, err := s.manager.AcquireLock(ctx, s.key("go"), time.Minute)
	must(s, ctx.Err())
	daemontest.WantText(s, fmt.Sprint(err), cause)

	s.until(func() error {
		if !strings.Contains(log.String(), cause) {
			return fmt.Errorf("no warning of the pause in %q", log)
		}
		return nil
	})
	waiter.wantPending()
}
