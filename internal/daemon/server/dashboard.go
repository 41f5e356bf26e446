package server

import (
	"log/slog"
	"net/http"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
	"github.com/go-dlm/dlm/internal/dashboard"
)

// MountDashboard serves the web dashboard under the server's authentication. It
// sets the configuration's Backend, History and Force.
func (s *Server) MountDashboard(cfg dashboard.Config, allowForce bool) {
	cfg.Backend, cfg.History, cfg.Force = s.cfg.Backend, s.history, nil
	if allowForce {
		cfg.Force = s.forceFromDashboard
	}
	d := dashboard.New(cfg)
	s.tasks.Go(func() {
		<-s.serving.Done()
		d.Close()
	})
	toAssets := redirectTo(strings.TrimPrefix(dashboard.AssetsPath, "/"))
	s.mux.Handle("GET /{$}", toAssets)
	s.mux.Handle("GET "+strings.TrimSuffix(dashboard.AssetsPath, "/"), toAssets)
	s.mux.Handle(dashboard.AssetsPath, limitAnonymous(maxRequests, "downloads", dashboard.Assets()))
	s.Handle(dashboard.APIPath, access.Read, d.API())
}

func (s *Server) forceFromDashboard(r *http.Request, req *dlmv1.ForceReleaseRequest) (*dlmv1.ForceReleaseResponse, error) {
	res, err := lockService{s}.forceRelease(r.Context(), req, "dashboard")
	var response proto.Message = res
	if err = toStatus(err); err != nil {
		response = apiconv.Detail(err)
	}
	s.audit(r.Context(), "force-release", connect.Peer{Addr: r.RemoteAddr}, err,
		slog.String("via", "dashboard"), slog.String("request", compactJSON(req)), slog.String("response", compactJSON(response)))
	return res, err
}
