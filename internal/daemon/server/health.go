package server

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"connectrpc.com/connect"
	"connectrpc.com/grpchealth"

	"github.com/go-dlm/dlm/driver"
)

const (
	maxProbeBytes = 1024
	maxProbes     = 256
)

// limitProbes bounds the memory that callers without credentials can occupy.
func limitProbes(next http.Handler) http.Handler {
	return http.MaxBytesHandler(limitAnonymous(maxProbes, "probes", next), maxProbeBytes)
}

// publicError has a message for callers without credentials.
type publicError interface {
	error
	Public() string
}

// ready probes the store. Concurrent callers share one probe, as they are not
// authenticated. For the same reason they see only a publicError.
func (s *Server) ready() error {
	if err := s.serving.Err(); err != nil {
		return err
	}
	_, err, _ := s.probes.Do("", func() (any, error) {
		err := s.Probe(s.serving)
		if err != nil {
			s.cfg.Logger.Warn("not ready", "error", err)
		}
		return nil, err
	})
	return err
}

// probeFindings reports a failing store that has no checks of its own.
func (s *Server) probeFindings(ctx context.Context) []driver.Finding {
	_, inspectable := driver.As[driver.Inspector](s.cfg.Backend)
	if !inspectable || s.cfg.Cluster != nil {
		return nil
	}
	err := s.Probe(ctx)
	if err == nil {
		return nil
	}
	return []driver.Finding{{Check: "store", Severity: driver.SeverityCritical, Detail: err.Error(), Fix: "See the daemon's log."}}
}

// Probe reports why the node cannot serve requests.
func (s *Server) Probe(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	if s.cfg.Cluster != nil {
		return s.cfg.Cluster.Ready(ctx)
	}
	inspector, err := capability[driver.Inspector](s.store, "inspection")
	if err == nil {
		_, err = inspector.Inspect(ctx, "dlm-readyz")
	}
	return err
}

func (s *Server) serveReady(w http.ResponseWriter, _ *http.Request) {
	if err := s.ready(); err != nil {
		message := "not ready; see the server's log"
		if public, ok := errors.AsType[publicError](err); ok {
			message += "\n" + public.Public()
		}
		http.Error(w, message, http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ok")
}

// healthService implements grpc.health.v1.Health.
type healthService struct{ *Server }

func (s healthService) Check(_ context.Context, req *grpchealth.CheckRequest) (*grpchealth.CheckResponse, error) {
	switch {
	case req.Service != "" && !slices.Contains(services, req.Service):
		return nil, connect.NewError(connect.CodeNotFound, errors.New("unknown service"))
	case s.ready() == nil:
		return &grpchealth.CheckResponse{Status: grpchealth.StatusServing}, nil
	}
	return &grpchealth.CheckResponse{Status: grpchealth.StatusNotServing}, nil
}
