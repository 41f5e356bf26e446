package quorum

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/check"
	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/doctor"
)

const checkQuorum = "quorum"

// Check implements [driver.Checker].
func (b *Backend) Check(ctx context.Context) ([]driver.Finding, error) {
	if err := server.Admit(ctx, b.tasks); err != nil {
		return nil, err
	}
	checks := make([]*check.Checker, len(b.nodes))
	var voters atomic.Int64
	var wg sync.WaitGroup
	setUp := sync.OnceValue(func() bool {
		err := b.ready(ctx)
		usable, _ := b.setupResult()
		return err == nil && usable >= b.majority && b.setup.currentDoubt() == nil
	})
	wg.Go(func() { setUp() })
	for i, n := range b.nodes {
		checks[i] = check.New(n.conn)
		wg.Go(func() {
			if checks[i].Run(ctx); checks[i].Info != nil && b.checkNode(ctx, n, checks[i], setUp()) {
				voters.Add(1)
			}
		})
	}
	wg.Wait()
	report := doctor.Report{Findings: check.Merge(checks...)}
	if doubt := b.setup.currentDoubt(); doubt != nil && doubt.hasMajority() {
		report.Addf(checkQuorum, driver.SeverityCritical, "start all nodes, or wait", "%v", doubt)
	} else {
		b.checkMajority(&report, int(voters.Load()))
	}
	checkDuplicates(&report, checks)
	return check.Finish(ctx, report.Findings)
}

// checkNode reports whether the node can vote. Until the quorum is set up, an empty node
// may be new, and is left alone.
func (b *Backend) checkNode(ctx context.Context, n *node, c *check.Checker, setUp bool) bool {
	if c.Info["run_id"] == "" {
		c.Addf(checkQuorum, driver.SeverityWarning, c.Allow("+info +lastsave"),
			"INFO is not allowed: a server listed twice is not detected, and a restart from a snapshot may go unnoticed")
	}
	healthy := !slices.ContainsFunc(c.Findings, func(f driver.Finding) bool { return f.Severity == driver.SeverityCritical })
	if !setUp {
		return healthy
	}
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	left, err := b.contact(ctx, n.conn)
	if left > 0 {
		c.Addf(checkQuorum, driver.SeverityWarning, "wait; a node with appendonly yes keeps its data over a restart",
			"lost its data and does not vote for another %v (quarantine)", left.Round(time.Millisecond))
	} else if err != nil && healthy {
		c.Addf(checkQuorum, driver.SeverityUnknown, "", "may be in quarantine: %v", err)
	}
	return healthy && left == 0
}

// checkMajority also lowers the nodes' critical findings while a majority can vote.
func (b *Backend) checkMajority(report *doctor.Report, voters int) {
	severity, fix := driver.SeverityCritical, "see the other findings"
	if voters >= b.majority {
		severity = driver.SeverityWarning
	}
	for i, f := range report.Findings {
		report.Findings[i].Severity = min(f.Severity, severity)
	}
	if voters == len(b.nodes) {
		severity, fix = driver.SeverityOK, ""
	}
	report.Addf(checkQuorum, severity, fix, "%d of %d nodes can vote, and %d are needed", voters, len(b.nodes), b.majority)
}

func checkDuplicates(report *doctor.Report, checks []*check.Checker) {
	byRunID := make(map[string][]string)
	for _, c := range checks {
		byRunID[c.Info["run_id"]] = append(byRunID[c.Info["run_id"]], c.Server)
	}
	for id, names := range byRunID {
		if id != "" && len(names) > 1 {
			report.Addf(checkQuorum, driver.SeverityCritical, "name each server once", "%v are one server, which has only one vote", names)
		}
	}
}
