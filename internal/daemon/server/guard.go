package server

import (
	"cmp"
	"errors"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/semaphore"

	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

// Per-client limits on work in progress.
const (
	maxRequests = 1024 // excluding streams and waiting calls
	maxSteps    = 2048 // steps beyond it wait; renewals are exempt
)

// budget counts one client's work in progress.
type budget struct {
	requests, waits, streams atomic.Int64
	steps                    *semaphore.Weighted
}

// budgets are indexed by client name, so they survive a reload.
type budgets struct {
	mu     sync.Mutex
	byName map[string]*budget
}

func (b *budgets) of(c *access.Client) *budget {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.byName == nil {
		b.byName = make(map[string]*budget)
	}
	if b.byName[c.Name] == nil {
		b.byName[c.Name] = &budget{steps: semaphore.NewWeighted(maxSteps)}
	}
	return b.byName[c.Name]
}

// guard admits a request before its body is read.
func (s *Server) guard(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		client, err := s.cfg.Auth.Authenticate(r)
		if err := cmp.Or(s.checkOrigin(r), err); err != nil {
			s.reject(w, r, err)
			return
		}
		b := s.budgets.of(client)
		count, limit, sentinel, what := &b.requests, maxRequests, apiconv.ErrRateLimited, "requests in progress"
		switch r.URL.Path {
		case dlmv1connect.LockServiceAcquireProcedure:
			count, limit, sentinel, what = &b.waits, client.MaxWaiters, apiconv.ErrQuotaExceeded, "waiters (max-waiters)"
			prepareLongCall(w, r)
		case dlmv1connect.DriverServiceListenProcedure:
			count, limit, sentinel, what = &b.streams, client.MaxStreams, apiconv.ErrQuotaExceeded, "streams (max-streams)"
			prepareLongCall(w, r)
		case dlmv1connect.ClusterServiceSnapshotProcedure, dlmv1connect.ClusterServiceAddMemberProcedure:
			prepareLongCall(w, r)
		}
		defer count.Add(-1)
		if count.Add(1) > int64(limit) {
			s.reject(w, r, apiconv.Refusef(sentinel, "client %q has %d %s", client.Name, limit, what))
			return
		}
		next.ServeHTTP(w, r.WithContext(access.NewContext(r.Context(), client)))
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
