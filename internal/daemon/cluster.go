package daemon

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/backends/raftlock"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

const snapshotChunk = 32 << 10

// clusterService implements server.Cluster. The server authorizes and audits the calls.
type clusterService struct{ node *raftlock.Node }

func (s clusterService) Role() (clusterID string, hasLeader, isLeader bool) {
	stats := s.node.Stats()
	return stats.ClusterID, stats.HasLeader && !stats.Refusing, stats.Leader
}

func (s clusterService) Ready(ctx context.Context) error { return s.node.Ready(ctx) }

func (clusterService) Classify(err error) error {
	switch {
	case storeerr.InDoubt(err):
	case errors.Is(err, raftlock.ErrCapacity):
		return apiconv.Tag(err, apiconv.ErrQuotaExceeded)
	case errors.Is(err, raftlock.ErrRestoring):
		return apiconv.Tag(fmt.Errorf("%w; %s", err, endPauseAdvice), apiconv.ErrGrantsPaused)
	}
	return err
}

func encodeMember(m raftlock.Member) *dlmv1.Member {
	return &dlmv1.Member{
		Id: m.ID, Name: m.Name, Address: m.Addr, Voter: m.Voter, Leader: m.Leader, Reachable: m.Reachable,
		Applied: m.Applied, Lag: m.Lag, Error: m.Error,
	}
}

func (s clusterService) Status(ctx context.Context, _ *dlmv1.StatusRequest) (*dlmv1.StatusResponse, error) {
	status, err := s.node.Status(ctx)
	return &dlmv1.StatusResponse{
		ClusterId: status.ClusterID, NodeId: status.NodeID, LeaderId: status.LeaderID, Term: status.Term,
		Members: apiconv.Map(status.Members, encodeMember), Locks: int64(status.Locks), Waiters: int64(status.Waiters),
		GrantsPaused: durationpb.New(status.GrantsPaused), Problem: status.Problem,
	}, err
}

func (s clusterService) AddMember(ctx context.Context, req *dlmv1.AddMemberRequest) (*dlmv1.AddMemberResponse, error) {
	member, err := s.node.AddMember(ctx, req.Address)
	return &dlmv1.AddMemberResponse{Member: encodeMember(member)}, err
}

func (s clusterService) RemoveMember(ctx context.Context, req *dlmv1.RemoveMemberRequest) (*dlmv1.RemoveMemberResponse, error) {
	if req.Member == "" {
		return nil, apiconv.Invalidf("member is missing")
	}
	return &dlmv1.RemoveMemberResponse{}, s.node.RemoveMember(ctx, req.Member)
}

func (s clusterService) TransferLeadership(
	ctx context.Context, req *dlmv1.TransferLeadershipRequest,
) (*dlmv1.TransferLeadershipResponse, error) {
	return &dlmv1.TransferLeadershipResponse{}, s.node.TransferLeadership(ctx, req.Member)
}

func (s clusterService) Snapshot(ctx context.Context, req *dlmv1.SnapshotRequest, stream *connect.ServerStream[dlmv1.SnapshotResponse]) error {
	w := &snapshotWriter{stream: stream}
	err := s.node.Snapshot(ctx, w)
	if err != nil && req.AllowStale && !w.started {
		return s.node.StaleSnapshot(ctx, w)
	}
	return err
}

type snapshotWriter struct {
	stream  *connect.ServerStream[dlmv1.SnapshotResponse]
	started bool
}

func (w *snapshotWriter) Write(data []byte) (n int, err error) {
	w.started = true
	for chunk := range slices.Chunk(data, snapshotChunk) {
		if err := w.stream.Send(&dlmv1.SnapshotResponse{Data: chunk}); err != nil {
			return n, err
		}
		n += len(chunk)
	}
	return n, nil
}
