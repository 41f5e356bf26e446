// Package server serves the daemon's API over a driver.Backend.
//
// A request passes the guard (origin, authentication, concurrency), a service
// (decoding) and the store wrapper (permissions, quotas, owner binding).
package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"connectrpc.com/grpchealth"
	"connectrpc.com/grpcreflect"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/sync/singleflight"

	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/batch"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

const (
	// storeTimeout bounds a call to the store about one key. writeStepTimeout bounds an
	// acquisition or a release, which a slow store must be able to finish.
	storeTimeout     = 5 * time.Second
	writeStepTimeout = 2 * storeTimeout
	readyTimeout     = time.Second
	listTimeout      = time.Minute
	// compressMinBytes leaves all but long listings uncompressed.
	compressMinBytes = 64 << 10
)

// Limits bound all clients of one node together.
type Limits struct {
	MaxLocks       int // held or waited for
	MaxWaiters     int
	MaxConnections int
	MaxWait        time.Duration // of LockService.Acquire
}

// DefaultLimits returns the limits that apply without configuration.
func DefaultLimits() Limits {
	return Limits{MaxLocks: 1_000_000, MaxWaiters: 100_000, MaxConnections: 30_000, MaxWait: 10 * time.Minute}
}

// Cluster is the Raft node behind a server.
type Cluster interface {
	dlmv1connect.ClusterServiceHandler
	// Role returns the node's local view without blocking.
	Role() (clusterID string, hasLeader, isLeader bool)
	// Classify makes the node's refusal of an acquisition match an error of apiconv.
	Classify(err error) error
	// Ready reports why the node cannot serve requests.
	Ready(ctx context.Context) error
}

// Config configures a Server.
type Config struct {
	Backend driver.Backend // the caller closes it, after Shutdown
	Cluster Cluster        // nil over an external store
	Auth    *access.Authenticator
	TLS     *tls.Config // nil serves plain text
	// AllowedHosts are accepted in the Host header, besides localhost and IP
	// addresses, when authentication is off. "*" accepts all.
	AllowedHosts []string
	Limits       Limits
	Logger       *slog.Logger
	Audit        *slog.Logger
	Registry     *prometheus.Registry
	// Findings, if not nil, adds to those of the backend.
	Findings func() []driver.Finding
	// History reads the holds of all clients. It is nil without a journal.
	History history.Reader
	// OnForce, if not nil, is called after a forced release that removed holders.
	OnForce func(key string, removed []driver.HolderInfo, by string)
}

// Server is one node's API.
type Server struct {
	cfg     Config
	store   *store
	hub     *hub
	history history.Reader // bounded; nil without a journal
	metrics *metrics
	mux     *http.ServeMux
	http    *http.Server

	gate        *handshakeGate
	budgets     budgets
	connections atomic.Int64
	probes      singleflight.Group
	withdrawals chan withdrawal // to retry

	serving context.Context // ends when the drain begins
	drain   context.CancelFunc
	tasks   sync.WaitGroup
}

// New returns a server. The caller must call Shutdown.
func New(cfg Config) (*Server, error) {
	if err := checkStore(cfg.Backend.Properties()); err != nil {
		return nil, err
	}
	s := NewWithoutAPI(cfg)
	s.routes()
	s.startWithdrawals()
	if notifier, ok := driver.As[driver.Notifier](cfg.Backend); ok {
		s.tasks.Go(func() { s.hub.run(s.serving, notifier, cfg.Logger) })
	}
	return s, nil
}

// NewWithoutAPI returns a server with no routes, for [Server.MountDashboard]. It
// acquires no locks, so it accepts any store. The caller must call Shutdown.
func NewWithoutAPI(cfg Config) *Server {
	s := &Server{cfg: cfg, mux: http.NewServeMux()}
	s.serving, s.drain = context.WithCancel(context.Background())
	claims := newLedger(cfg.Limits)
	s.hub = newHub(claims)
	s.metrics = newMetrics(cfg.Registry, claims, &s.connections)
	s.store = &store{backend: cfg.Backend, cluster: cfg.Cluster, props: cfg.Backend.Properties(), ledger: claims, hub: s.hub, metrics: s.metrics}
	s.store.shedder = newShedder()
	s.store.runner, _ = cfg.Backend.(batch.Runner)
	if cfg.History != nil {
		s.history = newBoundedReader(cfg.History)
	}
	s.gate = newHandshakeGate(s.metrics.rejected.WithLabelValues("busy_handshake").Inc)
	s.http = s.newHTTPServer()
	return s
}

// Reasons why a store cannot be served.
var (
	ErrSessionStore = errors.New("its locks belong to a session: they would outlive a dead client, and all would end with the daemon")
	ErrQuorumStore  = errors.New("it needs all requests for a lock to come from one process, but clients move between daemons")
)

func checkStore(p driver.Properties) error {
	switch {
	case p.SessionLeases || p.LivenessWindow == 0:
		return fmt.Errorf("cannot serve %s: %w", p.Name, ErrSessionStore)
	case p.Name == "redis-quorum":
		return fmt.Errorf("cannot serve %s: %w", p.Name, ErrQuorumStore)
	}
	return nil
}

func (s *Server) routes() {
	options := connect.WithHandlerOptions(
		connect.WithReadMaxBytes(apiconv.MaxMessageBytes), connect.WithCompressMinBytes(compressMinBytes),
		connect.WithCodec(strictJSON("json")), connect.WithCodec(strictJSON("json; charset=utf-8")),
		connect.WithInterceptors(interceptor{s}),
	)
	mount := func(path string, h http.Handler) { s.mux.Handle(path, s.guard(requireRPC(h))) }
	mount(dlmv1connect.NewLockServiceHandler(lockService{s}, options))
	mount(dlmv1connect.NewDriverServiceHandler(driverService{s}, options))
	mount(dlmv1connect.NewHistoryServiceHandler(historyService{s}, options))
	var cluster dlmv1connect.ClusterServiceHandler = dlmv1connect.UnimplementedClusterServiceHandler{}
	if s.cfg.Cluster != nil {
		cluster = serialSnapshots{s.cfg.Cluster}
	}
	mount(dlmv1connect.NewClusterServiceHandler(cluster, options))
	reflector := grpcreflect.NewStaticReflector(services...)
	mount(grpcreflect.NewHandlerV1(reflector, options))
	mount(grpcreflect.NewHandlerV1Alpha(reflector, options))
	s.Handle("GET /metrics", access.Read, s.withCost(metricsCost, promhttp.HandlerFor(s.cfg.Registry, promhttp.HandlerOpts{})))

	// Probes need no credentials.
	path, health := grpchealth.NewHandler(healthService{s}, options, connect.WithReadMaxBytes(maxProbeBytes))
	s.mux.Handle(path, s.gate.noteProbers(limitProbes(health)))
	s.mux.Handle("GET /healthz", s.gate.noteProbers(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })))
	s.mux.Handle("GET /readyz", s.gate.noteProbers(limitProbes(http.HandlerFunc(s.serveReady))))
	s.mux.Handle("GET /openapi.yaml", limitProbes(http.HandlerFunc(serveOpenAPI)))
}

var services = []string{
	dlmv1connect.LockServiceName, dlmv1connect.DriverServiceName, dlmv1connect.ClusterServiceName, dlmv1connect.HistoryServiceName,
}

// Handle mounts a handler behind the API's origin check, authentication and
// limits, for clients with the permission. access.FromContext returns the client.
func (s *Server) Handle(pattern string, p access.Permission, h http.Handler) {
	s.mux.Handle(pattern, s.guard(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := access.FromContext(r.Context()).Require(p); err != nil {
			s.reject(w, r, err)
			return
		}
		h.ServeHTTP(w, r)
	})))
}

var errDraining = apiconv.Refusef(apiconv.ErrUnavailable, "the node is shutting down")

// interruptible returns the context for a long call. It also ends when the server
// drains or the client's entry changes.
func (s *Server) interruptible(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	stopDrain := context.AfterFunc(s.serving, func() { cancel(errDraining) })
	stopRevoke := access.FromContext(ctx).AfterRevoke(func() {
		cancel(apiconv.Refusef(apiconv.ErrUnavailable, "the client's configuration changed; send the request again"))
	})
	return ctx, func() {
		stopDrain()
		stopRevoke()
		cancel(nil)
	}
}
