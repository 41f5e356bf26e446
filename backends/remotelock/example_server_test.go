package remotelock_test

import (
	"context"
	"errors"
	"log"
	"log/slog"
	"net"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-dlm/dlm/internal/daemon/access"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/memlock"
)

// startDaemon stands in for `dlm serve` in the example.
func startDaemon(ctx context.Context) (addr string, stop func()) {
	store, storeErr := memlock.New(memlock.NewStore(), nil)
	auth, authErr := access.NewAuthenticator("", access.DefaultLimits())
	listener, listenErr := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	srv, err := server.New(server.Config{
		Backend: store, Auth: auth, Limits: server.DefaultLimits(),
		Logger: slog.Default(), Audit: slog.Default(), Registry: prometheus.NewRegistry(),
	})
	if err := errors.Join(storeErr, authErr, listenErr, err); err != nil {
		log.Fatal(err)
	}
	go srv.Serve(listener)
	return listener.Addr().String(), func() { srv.Shutdown(ctx) }
}
