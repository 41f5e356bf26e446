package server

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

// audited names the procedures that are written to the audit log.
var audited = map[string]string{
	dlmv1connect.LockServiceForceReleaseProcedure:          "force-release",
	dlmv1connect.ClusterServiceAddMemberProcedure:          "add-member",
	dlmv1connect.ClusterServiceRemoveMemberProcedure:       "remove-member",
	dlmv1connect.ClusterServiceTransferLeadershipProcedure: "transfer-leadership",
	dlmv1connect.ClusterServiceSnapshotProcedure:           "snapshot",
	dlmv1connect.ClusterServiceRestoreProcedure:            "restore",
}

// maxAuditRequest truncates only requests that are too large to be valid.
const maxAuditRequest = 4096

// interceptor authorizes cluster calls, writes the audit log, and converts the
// services' errors to RPC statuses.
type interceptor struct{ *Server }

func (s interceptor) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (res connect.AnyResponse, err error) {
		procedure := req.Spec().Procedure
		if err = s.authorizeCluster(ctx, procedure); err == nil {
			res, err = next(ctx, req)
		}
		err = toStatus(err)
		if action := audited[procedure]; action != "" {
			if restore, _ := req.Any().(*dlmv1.RestoreRequest); restore.GetShortenPauseTo() != nil {
				action = "shorten-pause"
			}
			var response proto.Message = apiconv.Detail(err)
			if err == nil {
				response = res.Any().(proto.Message)
			}
			request := fmt.Sprintf("%.*s", maxAuditRequest, compactJSON(req.Any().(proto.Message)))
			s.audit(ctx, action, req.Peer(), err, slog.String("request", request), slog.String("response", compactJSON(response)))
		}
		return res, err
	}
}

func (s interceptor) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		procedure := conn.Spec().Procedure
		err := s.authorizeCluster(ctx, procedure)
		if err == nil {
			err = next(ctx, conn)
		}
		err = toStatus(err)
		if action := audited[procedure]; action != "" {
			s.audit(ctx, action, conn.Peer(), err)
		}
		return err
	}
}

func (interceptor) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (s *Server) authorizeCluster(ctx context.Context, procedure string) error {
	if !strings.HasPrefix(procedure, "/"+dlmv1connect.ClusterServiceName+"/") {
		return nil
	}
	client := access.FromContext(ctx)
	err := client.Require(access.Admin)
	if err != nil && procedure == dlmv1connect.ClusterServiceStatusProcedure {
		err = client.Require(access.Read)
	}
	if err == nil && s.cfg.Cluster == nil {
		return fmt.Errorf("%w: this daemon serves %s (--store) and has no cluster", errors.ErrUnsupported, s.store.props.Name)
	}
	return err
}

func (s *Server) audit(ctx context.Context, action string, peer connect.Peer, err error, attrs ...slog.Attr) {
	result := "ok"
	if err != nil {
		result = connect.CodeOf(err).String()
	}
	s.cfg.Audit.With("action", action, "client", access.FromContext(ctx).Name, "peer", peer.Addr, "result", result).
		LogAttrs(ctx, slog.LevelInfo, "audit", attrs...)
}

// compactJSON removes the spaces that protojson varies between builds.
func compactJSON(m proto.Message) string {
	var out bytes.Buffer
	data, err := protojson.Marshal(m)
	if err := cmp.Or(err, json.Compact(&out, data)); err != nil {
		return err.Error()
	}
	return out.String()
}

func toStatus(err error) error {
	if _, ok := errors.AsType[*connect.Error](err); ok || err == nil {
		return err
	}
	return apiconv.Status(apiconv.EncodeError(err))
}
