// Package dashboard is the web dashboard of `dlm ui` and `dlm serve`.
//
// Pages poll a private JSON API. It responds from samples that all viewers share,
// filtered by each client's prefixes, and from cached queries of the journal. The
// server that mounts it checks Host, Origin and credentials.
package dashboard

import (
	"context"
	"embed"
	"encoding/json"
	"errors"
	"io/fs"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

// Where the handlers must be mounted.
const (
	AssetsPath = "/ui/"
	APIPath    = "/ui/api/"
)

// Config configures a Dashboard.
type Config struct {
	Backend driver.Backend
	Store   string           // describes the store, without secrets
	Notes   []driver.Finding // findings about the store's URL
	// Cluster returns the Raft status. Without a cluster it is nil, or returns
	// errors.ErrUnsupported.
	Cluster func(context.Context) (*dlmv1.StatusResponse, error)
	// History reads the journal. Without a journal it is nil, or returns
	// errors.ErrUnsupported.
	History history.Reader
	// Force authorizes, performs and audits a forced release. Nil turns them off.
	Force func(*http.Request, *dlmv1.ForceReleaseRequest) (*dlmv1.ForceReleaseResponse, error)
}

// Dashboard reads the store only while a page is open.
type Dashboard struct {
	cfg      Config
	tasks    taskGroup
	locks    *poller[sample]
	findings *poller[[]findingView]
	cluster  *poller[*clusterView]
	journal  *journalCache

	mu       sync.Mutex
	prefixes map[string]*poller[sample]
}

// New returns a dashboard. The caller must close it before the backend.
func New(cfg Config) *Dashboard {
	d := &Dashboard{cfg: cfg, journal: newJournalCache(cfg.History), prefixes: make(map[string]*poller[sample])}
	//lint:ignore fatcontext it is set once, from the background context
	d.tasks.ctx, d.tasks.cancel = context.WithCancel(context.Background())
	d.locks = d.newSampler("", linger)
	d.findings = &poller[[]findingView]{interval: checkInterval, linger: checkInterval, read: d.readFindings}
	d.cluster = &poller[*clusterView]{interval: clusterInterval, linger: checkInterval, read: d.readCluster}
	return d
}

// Close stops reading the store.
func (d *Dashboard) Close() { d.tasks.close() }

//go:embed assets
var assets embed.FS

// Assets serves the static files. They hold no data and include the sign-in form,
// so they need no credentials.
func Assets() http.Handler {
	files, _ := fs.Sub(assets, "assets") // the name is valid
	return withSecurityHeaders(http.StripPrefix(AssetsPath, http.FileServerFS(files)))
}

// API serves the data. Each request's context must have a client with the read permission.
func (d *Dashboard) API() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET "+APIPath+"locks", endpoint(d.listLocks))
	mux.Handle("GET "+APIPath+"key", endpoint(d.getKey))
	mux.Handle("GET "+APIPath+"sharing", endpoint(d.getSharing))
	mux.Handle("GET "+APIPath+"doctor", endpoint(latest(d, d.findings)))
	mux.Handle("GET "+APIPath+"cluster", endpoint(latest(d, d.cluster)))
	mux.Handle("GET "+APIPath+"status", endpoint(d.getStatus))
	mux.Handle("GET "+APIPath+"history", journalEndpoint(d, selectPage, newHistoryView))
	mux.Handle("GET "+APIPath+"losses", journalEndpoint(d, selectLosses, newLossesView))
	mux.Handle("GET "+APIPath+"charts", journalEndpoint(d, selectCharted, newChartsView))
	mux.Handle("POST "+APIPath+"release", endpoint(d.forceRelease))
	return withSecurityHeaders(mux)
}

// With Trusted Types, the browser refuses to parse any string as HTML.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

func withSecurityHeaders(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy", contentSecurityPolicy)
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Cache-Control", "no-store")
		next.ServeHTTP(w, r)
	})
}

var errorWriter = connect.NewErrorWriter()

// endpoint writes a result as JSON, or an error in the format of the daemon's API.
// Write errors mean that the browser is gone.
func endpoint[T any](handle func(*http.Request, *access.Client) (T, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		result, err := handle(r, access.FromContext(r.Context()))
		if err != nil {
			if !errors.As(err, new(*connect.Error)) {
				err = apiconv.Status(apiconv.EncodeError(err))
			}
			_ = errorWriter.Write(w, r, err)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(result)
	})
}

// response is the data of a page, and how fresh it is. All durations in the API
// are milliseconds, and all times are Unix milliseconds.
type response[T any] struct {
	status
	Data T `json:"data"`
}

type status struct {
	Store  string `json:"store"`
	Client string `json:"client"`
	Loaded bool   `json:"loaded"` // if false, the data means nothing
	Age    int64  `json:"age"`
	Stale  bool   `json:"stale"`
	Error  string `json:"error"`
}

// getStatus serves a page that does not read the store.
func (d *Dashboard) getStatus(_ *http.Request, client *access.Client) (response[struct{}], error) {
	return response[struct{}]{status: statusOf[struct{}](d, client)}, nil
}

// statusOf describes the worst of the readings.
func statusOf[T any](d *Dashboard, client *access.Client, readings ...reading[T]) status {
	s := status{Store: d.cfg.Store, Client: client.Name, Loaded: true}
	for _, r := range readings {
		if r.at.IsZero() {
			s.Loaded = false
		} else {
			s.Age = max(s.Age, time.Since(r.at).Milliseconds())
			s.Stale = s.Stale || time.Since(r.due) > staleAfter
		}
		if r.err != nil {
			s.Error = describeError(client, r.err)
		}
	}
	return s
}

func seesAllKeys(client *access.Client) bool { return slices.Contains(client.Scope(""), "") }

// describeError hides a store's or journal's message, which can name any key, from restricted clients.
func describeError(client *access.Client, err error) string {
	if seesAllKeys(client) || errors.Is(err, errTooManyPrefixes) || errors.Is(err, errJournalTimeout) {
		return strings.TrimPrefix(err.Error(), driver.ErrNotApplied.Error()+": ")
	}
	return "only clients with access to all keys see the cause"
}
