package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/semaphore"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

// maxBatchTime bounds a batch whose client set no deadline.
const maxBatchTime = time.Minute

// driverService implements dlm.v1.DriverService.
type driverService struct{ *Server }

func (s driverService) Info(ctx context.Context, _ *dlmv1.InfoRequest) (*dlmv1.InfoResponse, error) {
	client, props := access.FromContext(ctx), s.store.props
	props.Resize = props.Resize && client.Require(access.Resize) == nil
	res := &dlmv1.InfoResponse{Properties: apiconv.EncodeProperties(props), Now: clock.now(), Available: true, Client: client.Name}
	if s.cfg.Cluster != nil {
		res.ClusterId, res.Available, res.Leader = s.cfg.Cluster.Role()
	}
	res.Available = res.Available && s.serving.Err() == nil
	return res, nil
}

func (s driverService) Check(ctx context.Context, _ *dlmv1.CheckRequest) (*dlmv1.CheckResponse, error) {
	findings, err := s.store.check(ctx)
	if err == nil && s.cfg.Findings != nil {
		findings = append(findings, s.cfg.Findings()...)
	}
	return &dlmv1.CheckResponse{Findings: apiconv.Map(findings, apiconv.EncodeFinding)}, err
}

func (s driverService) Batch(ctx context.Context, req *dlmv1.BatchRequest) (*dlmv1.BatchResponse, error) {
	if len(req.Steps) > apiconv.MaxSteps {
		return nil, apiconv.Invalidf("the batch has %d steps, must have at most %d", len(req.Steps), apiconv.MaxSteps)
	}
	ctx, cancel := context.WithTimeout(ctx, clock.timeout(req, maxBatchTime))
	defer cancel()

	res := &dlmv1.BatchResponse{Results: s.runSteps(ctx, req), Now: clock.now()}
	if s.cfg.Cluster != nil {
		res.ClusterId, _, _ = s.cfg.Cluster.Role()
	}
	return res, nil
}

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
	if len(renewals) > 0 {
		running.Go(func() { s.renew(ctx, req.Steps, renewals, results) })
	}
	start(releases, e.budget.releases)
	start(acquisitions, e.budget.acquisitions)
	running.Wait()
	return results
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
		// The client derives the deadline of a handed-over lock from its window.
		if window := s.store.props.LivenessWindow; op.Acquire.GetEnqueue() && clientWindow > window {
			return nil, apiconv.Refusef(driver.ErrInvalid, "the node's liveness window is %v, but the client assumes %v; "+
				"give all nodes the same window and restart the client", window, clientWindow)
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

func (s driverService) Listen(ctx context.Context, req *dlmv1.ListenRequest, stream *connect.ServerStream[dlmv1.ListenResponse]) error {
	client := access.FromContext(ctx)
	if err := cmp.Or(client.Require(access.Acquire), apiconv.CheckText("manager", req.Manager, apiconv.MaxOwnerLen)); err != nil {
		return err
	}
	if slices.Contains(req.SkipProcesses, clock.process) {
		return stream.Send(&dlmv1.ListenResponse{Process: clock.process})
	}
	// A proxy must neither hold events back nor close an idle stream.
	stream.ResponseHeader().Set("X-Accel-Buffering", "no")
	keepAlive := time.NewTicker(pingInterval)
	defer keepAlive.Stop()
	ctx, cancel := s.interruptible(ctx)
	defer cancel()
	sub, unsubscribe := s.hub.subscribe(client.Bind(req.Manager))
	defer unsubscribe()
	encode := func(e driver.Event) *dlmv1.Event {
		e.Lease.Owner = client.Unbind(e.Lease.Owner)
		return apiconv.EncodeEvent(e)
	}
	for {
		events, missed := s.hub.take(sub)
		if err := stream.Send(&dlmv1.ListenResponse{Events: apiconv.Map(events, encode), Process: clock.process}); err != nil {
			return err
		}
		if missed {
			return errors.New("the event stream was interrupted; subscribe again")
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-sub.ready:
		case <-keepAlive.C:
		}
	}
}
