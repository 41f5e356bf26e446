package server

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"connectrpc.com/connect"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/rollback"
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
	if err == nil && len(findings) == 0 {
		findings = s.probeFindings(ctx)
	}
	if err == nil && s.cfg.Findings != nil {
		findings = append(findings, s.cfg.Findings()...)
	}
	if !seesAllKeys(access.FromContext(ctx)) {
		findings = slices.DeleteFunc(findings, func(f driver.Finding) bool { return f.Check == JournalCheck })
	}
	return &dlmv1.CheckResponse{Findings: apiconv.Map(findings, apiconv.EncodeFinding)}, err
}

func (s driverService) Batch(ctx context.Context, req *dlmv1.BatchRequest) (*dlmv1.BatchResponse, error) {
	if len(req.Steps) > apiconv.MaxSteps {
		return nil, apiconv.Invalidf("the batch has %d steps, must have at most %d", len(req.Steps), apiconv.MaxSteps)
	}
	// After a broken connection, the client may already hold a lock through another node.
	ctx, cancel := context.WithTimeout(rollback.Forbid(ctx), clock.timeout(req, maxBatchTime))
	defer cancel()

	minHolds := s.findMinHolds(ctx, req.Steps)
	results := s.runSteps(ctx, req)
	for _, i := range minHolds {
		s.reportMinHold(ctx, results[i])
	}
	res := &dlmv1.BatchResponse{Results: results, Now: clock.now()}
	if s.cfg.Cluster != nil {
		res.ClusterId, _, _ = s.cfg.Cluster.Role()
	}
	return res, nil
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
