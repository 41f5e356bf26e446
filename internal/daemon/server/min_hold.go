package server

import (
	"context"
	"time"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

// A Go client leaves a lease to run out for the rest of a minimum hold, with
// Manager.ReleaseAfter. Clients from before HistoryService.Report cannot say so, and each
// of their runs would count as a loss. This file recognizes their last request instead.
//
// That request asks for the time until the hold ends. Such a TTL is computed from a clock,
// so unlike a configured one it is no whole number of milliseconds. It comes in two forms:
//
//   - If the rest is shorter than the lock's TTL, a second owner queues for it and takes
//     over. No other waiting request of a manager lacks the name of its subscription.
//   - Otherwise the client extended the lease to the whole hold before the job began,
//     and now renews it for just the time that it has left anyway.

// maxRestError bounds the difference between the rest of a lease by the client's clock and
// by the node's. It is how long the command waits for a silent store.
const maxRestError = 5 * time.Second

func isComputed(ttl time.Duration) bool { return ttl%time.Millisecond != 0 }

// findMinHolds returns the indexes of the steps that end a minimum hold if they succeed.
// Call it before the steps run, because they change the ledger.
func (s driverService) findMinHolds(ctx context.Context, steps []*dlmv1.Step) (indexes []int) {
	for i, step := range steps {
		if isSuccessor(step.GetAcquire()) || s.renewsForRest(ctx, step.GetExtend()) {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

func isSuccessor(claim *dlmv1.Claim) bool {
	return claim.GetEnqueue() && claim.GetManager() == "" && isComputed(claim.GetTtl().AsDuration())
}

func (s driverService) renewsForRest(ctx context.Context, lease *dlmv1.Lease) bool {
	ttl := lease.GetTtl().AsDuration()
	if !isComputed(ttl) {
		return false
	}
	rest := s.store.ledger.configuredRest(claimID{lease.GetKey(), access.FromContext(ctx).Bind(lease.GetOwner())})
	return (rest - ttl).Abs() <= min(maxRestError, ttl/2)
}

// reportMinHold marks the lease that a step has granted or renewed as meant to expire.
func (s driverService) reportMinHold(ctx context.Context, result *dlmv1.StepResult) {
	reporter, ok := driver.As[holdReporter](s.cfg.Backend)
	if !ok {
		return
	}
	for _, lease := range result.GetLeases() {
		h := history.Hold{Key: lease.GetKey(), Token: lease.GetToken(), Owner: access.FromContext(ctx).Bind(lease.GetOwner()), Planned: true}
		_ = reporter.ReportHold(ctx, h) // the step has succeeded, and the history must not fail it
	}
}
