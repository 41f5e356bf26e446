package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
)

// runSteps runs a batch. Its renewals and releases do not wait for acquisitions to start.
func (s driverService) runSteps(ctx context.Context, req *dlmv1.BatchRequest) []*dlmv1.StepResult {
	results := make([]*dlmv1.StepResult, len(req.Steps))
	var renewals, releases, acquisitions []int
	for i, step := range req.Steps {
		switch {
		case ctx.Err() != nil:
			results[i] = stepResult(nil, errExpired)
		case step.GetExtend() != nil:
			renewals = append(renewals, i)
		case step.GetRelease() != nil || step.GetDowngrade() != nil:
			releases = append(releases, i)
		default:
			acquisitions = append(acquisitions, i)
		}
	}
	e := exchangeOf(ctx)
	if len(acquisitions) > 0 && !e.moveTo(e.budget.acquiring, maxRequests) {
		for _, i := range acquisitions {
			results[i] = stepResult(nil, errNoRoom)
		}
		acquisitions = nil
	}
	var running sync.WaitGroup
	start := func(steps []int, slots *semaphore.Weighted) {
		for _, i := range steps {
			if slots.Acquire(ctx, 1) != nil {
				results[i] = stepResult(nil, errExpired)
				continue
			}
			running.Go(func() {
				defer slots.Release(1)
				results[i] = stepResult(s.runStep(ctx, req.Steps[i], req.LivenessWindow.AsDuration()))
			})
		}
	}
	var whole []func() // each makes one call of the store for many steps
	if len(renewals) > 0 {
		whole = append(whole, func() { s.renew(ctx, req.Steps, renewals, results) })
	}
	if s.store.runner != nil && len(releases)+len(acquisitions) > 0 {
		whole = append(whole, s.groupSteps(ctx, req, &releases, &acquisitions, results))
	}
	if len(whole) == 1 && len(releases)+len(acquisitions) == 0 {
		whole[0]() // the usual batch needs no goroutine
		return results
	}
	for _, run := range whole {
		running.Go(run)
	}
	start(releases, e.budget.releases)
	start(acquisitions, e.budget.acquisitions)
	running.Wait()
	return results
}

// groupSteps removes the steps that can go to the store in one call from the lists
// of indexes. The function that it returns makes that call, and must be called.
func (s driverService) groupSteps(
	ctx context.Context, req *dlmv1.BatchRequest, releases, acquisitions *[]int, results []*dlmv1.StepResult,
) func() {
	budget, group := exchangeOf(ctx).budget, s.store.newStepGroup(ctx, len(req.Steps))
	var members []int
	take := func(indexes *[]int, slots *semaphore.Weighted, add func(*dlmv1.Step) bool) (taken int64) {
		wanted := int64(len(*indexes))
		if !slots.TryAcquire(wanted) {
			return 0
		}
		*indexes = slices.DeleteFunc(*indexes, func(i int) bool {
			added := add(req.Steps[i])
			if added {
				members, taken = append(members, i), taken+1
			}
			return added
		})
		slots.Release(wanted - taken)
		return taken
	}
	releasing := take(releases, budget.releases, func(step *dlmv1.Step) bool {
		return step.GetRelease() != nil && group.addRelease(apiconv.DecodeLease(step.GetRelease()))
	})
	acquiring := take(acquisitions, budget.acquisitions, func(step *dlmv1.Step) bool {
		claim := step.GetAcquire()
		return claim != nil && claim.ResizeFrom == 0 && s.checkWindow(claim, req.LivenessWindow.AsDuration()) == nil &&
			group.addAcquire(ctx, apiconv.DecodeRequest(claim))
	})
	return func() {
		defer budget.releases.Release(releasing)
		defer budget.acquisitions.Release(acquiring)
		for j, step := range group.run(ctx) {
			var leases []driver.Lease
			if !step.Release {
				leases = []driver.Lease{step.Lease}
			}
			results[members[j]] = stepResult(leases, step.Err)
		}
	}
}

// checkWindow protects a client that derives the deadline of a handed-over lock from its window.
func (s driverService) checkWindow(claim *dlmv1.Claim, clientWindow time.Duration) error {
	if window := s.store.props.LivenessWindow; claim.GetEnqueue() && clientWindow > window {
		return apiconv.Refusef(driver.ErrInvalid, "the node's liveness window is %v, but the client assumes %v; "+
			"give all nodes the same window and restart the client", window, clientWindow)
	}
	return nil
}

// renew sets the results of the steps at these indexes.
func (s driverService) renew(ctx context.Context, steps []*dlmv1.Step, indexes []int, results []*dlmv1.StepResult) {
	batch := apiconv.Map(indexes, func(i int) driver.Renewal {
		return driver.Renewal{Lease: apiconv.DecodeLease(steps[i].GetExtend())}
	})
	s.store.extend(ctx, batch)
	for j, i := range indexes {
		results[i] = stepResult([]driver.Lease{batch[j].Lease}, batch[j].Err)
	}
}

func stepResult(leases []driver.Lease, err error) *dlmv1.StepResult {
	if err != nil {
		return &dlmv1.StepResult{Error: apiconv.EncodeError(err)}
	}
	return &dlmv1.StepResult{Leases: apiconv.Map(leases, apiconv.EncodeLease)}
}

func (s driverService) runStep(ctx context.Context, step *dlmv1.Step, clientWindow time.Duration) ([]driver.Lease, error) {
	switch op := step.GetOp().(type) {
	case *dlmv1.Step_Acquire:
		if err := s.checkWindow(op.Acquire, clientWindow); err != nil {
			return nil, err
		}
		lease, err := s.store.acquire(ctx, apiconv.DecodeRequest(op.Acquire), int(op.Acquire.GetResizeFrom()))
		return []driver.Lease{lease}, err
	case *dlmv1.Step_AcquireAll:
		return s.store.acquireAll(ctx, apiconv.Map(op.AcquireAll.GetClaims(), apiconv.DecodeRequest))
	case *dlmv1.Step_Release:
		return nil, s.store.release(ctx, apiconv.DecodeLease(op.Release))
	case *dlmv1.Step_Downgrade:
		return nil, s.store.downgrade(ctx, apiconv.DecodeLease(op.Downgrade))
	}
	return nil, fmt.Errorf("%w: the step is empty or needs a newer server", errors.ErrUnsupported)
}
