package server

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"runtime"
	"time"

	"github.com/go-dlm/dlm/internal/apiconv"
)

const (
	maxHeaderBytes          = 16 << 10
	maxStreamsPerConnection = 1000
	readTimeout             = 10 * time.Second
	writeTimeout            = 2 * time.Minute
	idleTimeout             = 5 * time.Minute
	// pingInterval detects vanished clients, whose waiting calls would stay queued.
	pingInterval = 10 * time.Second
)

func (s *Server) newHTTPServer() *http.Server {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(true)
	protocols.SetUnencryptedHTTP2(true)
	return &http.Server{
		// Connect would read an oversized body to its end.
		Handler:   takeTurns(http.MaxBytesHandler(underAnyPath(s.mux), 2*apiconv.MaxMessageBytes)),
		Protocols: &protocols,
		TLSConfig: s.gate.wrapConfig(s.cfg.TLS),
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: maxStreamsPerConnection, MaxReadFrameSize: 64 << 10,
			SendPingTimeout: pingInterval, PingTimeout: pingInterval, WriteByteTimeout: writeTimeout,
		},
		MaxHeaderBytes: maxHeaderBytes,
		ReadTimeout:    readTimeout,
		WriteTimeout:   writeTimeout,
		IdleTimeout:    idleTimeout,
		ConnState:      s.trackConnection,
		ConnContext:    withConn,
		ErrorLog:       slog.NewLogLogger(withoutGateErrors{s.cfg.Logger.Handler()}, slog.LevelWarn),
	}
}

// takeTurns yields after each HTTP/1 request. A connection with pipelined requests that
// fail at once would otherwise run for a whole time slice, and so would each of thousands.
func takeTurns(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		next.ServeHTTP(w, r)
		if r.ProtoMajor == 1 {
			runtime.Gosched()
		}
	})
}

// trackConnection closes excess connections at once, so that their clients try
// another node.
func (s *Server) trackConnection(c net.Conn, state http.ConnState) {
	switch state {
	case http.StateNew:
		if s.connections.Add(1) > int64(s.cfg.Limits.MaxConnections) {
			s.metrics.rejected.WithLabelValues("max_connections").Inc()
			c.Close()
		}
	case http.StateClosed, http.StateHijacked:
		s.connections.Add(-1)
	}
}

// Serve accepts connections. It returns nil after Shutdown.
func (s *Server) Serve(l net.Listener) error {
	var err error
	if s.cfg.TLS != nil {
		err = s.http.ServeTLS(gatedListener{l}, "", "")
	} else {
		err = s.http.Serve(l)
	}
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// Shutdown ends streams and waiting calls, and lets other calls finish until the
// context ends. It releases no locks.
func (s *Server) Shutdown(ctx context.Context) error {
	s.drain()
	defer s.tasks.Wait()
	if err := s.http.Shutdown(ctx); err != nil {
		return errors.Join(err, s.http.Close())
	}
	return nil
}
