package server

import (
	"cmp"
	"errors"
	"net/http"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

// guard admits a request before its body is read.
func (s *Server) guard(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		client, err := s.cfg.Auth.Authenticate(r)
		if err := cmp.Or(s.checkOrigin(r), err); err != nil {
			s.reject(w, r, err)
			return
		}
		e := newExchange(w, r)
		e.budget = s.budgets.of(client)
		p, limit, sentinel, what := e.budget.poolFor(r), maxRequests, apiconv.ErrRateLimited, "requests in progress"
		switch r.URL.Path {
		case dlmv1connect.LockServiceAcquireProcedure:
			// The ledger enforces max-waiters. Calls beyond it may still find their key free.
			limit, sentinel, what = client.MaxWaiters+maxRequests, apiconv.ErrQuotaExceeded, "calls that may wait (max-waiters)"
			prepareLongCall(w, r)
		case dlmv1connect.DriverServiceListenProcedure:
			limit, sentinel, what, e.stream = client.MaxStreams, apiconv.ErrQuotaExceeded, "streams (max-streams)", true
			prepareLongCall(w, r)
		case dlmv1connect.ClusterServiceSnapshotProcedure, dlmv1connect.ClusterServiceAddMemberProcedure:
			prepareLongCall(w, r)
		}
		if p == e.budget.holding {
			// Thousands of processes may share a name, and all wait during an election.
			// Refusing them would only add their retries to the load.
			limit += int(s.connections.Load())
		}
		if !p.enter(&e.slot, limit) {
			s.reject(w, r, apiconv.Refusef(sentinel, "client %q has %d %s", client.Name, limit, what))
			return
		}
		e.serve(access.NewContext(r.Context(), client), next, r)
	})
}

// limitAnonymous bounds the requests in progress of callers that need no credentials.
func limitAnonymous(limit int, what string, next http.Handler) http.Handler {
	p := newPool(stallGrace)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if e := newExchange(w, r); p.enter(&e.slot, limit) {
			e.serve(r.Context(), next, r)
		} else {
			http.Error(w, "too many "+what+" in progress", http.StatusTooManyRequests)
		}
	})
}

// maxLongCallBytes is low because a client may have many long calls open.
const maxLongCallBytes = 8 << 10

func prepareLongCall(w http.ResponseWriter, r *http.Request) {
	r.Body = http.MaxBytesReader(w, r.Body, maxLongCallBytes)
	_ = http.NewResponseController(w).SetWriteDeadline(time.Time{}) // fails only on a closed connection
}

var errorWriter = connect.NewErrorWriter()

// reject writes an error in the caller's protocol.
func (s *Server) reject(w http.ResponseWriter, r *http.Request, err error) {
	s.metrics.rejected.WithLabelValues(resultLabel(err)).Inc()
	s.cfg.Logger.Debug("request rejected", "peer", r.RemoteAddr, "path", r.URL.Path, "error", err)
	if errors.Is(err, apiconv.ErrUnauthenticated) {
		w.Header().Set("WWW-Authenticate", "Bearer")
	}
	_ = errorWriter.Write(w, r, toStatus(err)) // the caller may be gone
}

// requireRPC explains the two usual mistakes with curl. Connect would respond
// with an empty body.
func requireRPC(next http.Handler) http.Handler {
	const hint = `send a POST request with "Content-Type: application/json"`
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch kind := strings.ToLower(r.Header.Get("Content-Type")); {
		case r.Method != http.MethodPost:
			w.Header().Set("Allow", http.MethodPost)
			http.Error(w, hint, http.StatusMethodNotAllowed)
		case !strings.HasPrefix(kind, "application/") || strings.HasPrefix(kind, "application/x-www-form"):
			http.Error(w, hint, http.StatusUnsupportedMediaType)
		default:
			next.ServeHTTP(w, r)
		}
	})
}
