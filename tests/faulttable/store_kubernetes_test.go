package faulttable

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/kubelock"
	_ "github.com/go-dlm/dlm/backends/kubelock/kubeurl"
	"github.com/go-dlm/dlm/tests/servers"
)

func init() {
	for _, status := range proxyStatuses {
		register("kubernetes", row{state: proxyErrors, variant: strconv.Itoa(status), start: func(t *testing.T) *fault {
			s, f := startKube(t)
			store, errorServer := s.startPlainProxy(func(r *http.Request) { r.Header.Set("Authorization", "Bearer "+s.user.Token) }), startErrorServer(t, status)
			addr, upstream := startReverseProxy(t, store)
			f.open, f.cause = s.open("server: http://"+addr, ""), fmt.Sprintf(`proxy.*HTTP %d`, status)
			f.begin, f.end = func() { upstream.Store(&errorServer) }, func() { upstream.Store(&store) }
			return f
		}})
	}
	register("kubernetes",
		row{state: frozen, start: func(t *testing.T) *fault {
			s, f := startKube(t)
			p := servers.StartProxy(t, s.Addr())
			f.open, f.begin, f.end = openURL(s.user.StoreURL(p.Addr())), p.Blackhole, p.Resume
			return f
		}},
		row{state: deadConnections, start: func(t *testing.T) *fault {
			s, f := startKube(t)
			p := servers.StartProxy(t, s.Addr())
			f.open, f.begin = openURL(s.user.StoreURL(p.Addr())), p.Strand
			return f
		}},
		row{state: deadConnections, variant: "own-client-http1", start: kubeOwnClient},
		row{state: clientClosed, notApplicable: "an http.Client cannot be closed"},
		row{state: credentialsRefused, variant: "token", start: kubeTokenRefused},
		row{state: credentialsRefused, variant: "role", start: func(t *testing.T) *fault {
			s, f := startKube(t)
			f.begin, f.end, f.cause = s.user.Deny, s.user.Allow, `permission.*Role with the verbs`
			return f
		}},
		row{state: authenticationRequired, start: func(t *testing.T) *fault {
			s, f := startKube(t)
			anonymous := s.NewUser("anonymous", servers.KubeVerbs...)
			f.open, f.cause = openURL(anonymous.StoreURL(s.Addr())), `permission.*system:anonymous`
			f.begin, f.end = anonymous.Deny, anonymous.Allow
			return f
		}},
		row{state: nonPrimary, notApplicable: "API servers are equal, and each uses etcd's leader"},
		row{state: full, start: kubeQuotaReached},
		row{state: filesReplaced, start: kubeFilesReplaced},
		row{state: sessionChanged, notApplicable: "each request names its namespace"},
		row{state: limitReached, notApplicable: "the API server has no connection limit; the state full reaches a quota"},
		row{state: restored, start: kubeRestored},
	)
}

// apiServer is shared by all rows, each of which has a namespace.
var apiServer struct {
	sync.Mutex
	*servers.Kubernetes
}

// untilTableEnds lets a row start a server that outlasts it.
type untilTableEnds struct{ *testing.T }

func (untilTableEnds) Cleanup(f func())                { table.Cleanup(f) }
func (untilTableEnds) Logf(format string, args ...any) { table.Logf(format, args...) }

func sharedAPIServer(t *testing.T) *servers.Kubernetes {
	apiServer.Lock()
	defer apiServer.Unlock()
	if apiServer.Kubernetes == nil {
		apiServer.Kubernetes = servers.StartKubernetes(untilTableEnds{t})
		table.Cleanup(func() { apiServer.Kubernetes = nil })
	}
	return apiServer.Kubernetes
}

type kubeStore struct {
	*servers.KubeNamespace
	t    *testing.T
	user *servers.KubeUser
}

func startKube(t *testing.T) (kubeStore, *fault) {
	n := sharedAPIServer(t).NewNamespace(t)
	s := kubeStore{n, t, n.NewUser("app", servers.KubeVerbs...)}
	witness := openURL("kubernetes://?kubeconfig=" + n.Kubeconfig(n.Addr(), "token: "+servers.KubeAdminToken))
	return s, &fault{open: openURL(s.user.StoreURL(n.Addr())), witness: witness}
}

// open takes the YAML of a kubeconfig's cluster and user.
func (s kubeStore) open(cluster, user string) opener {
	return openURL("kubernetes://?kubeconfig=" + s.KubeconfigFor(cluster, user))
}

// startPlainProxy serves the API without TLS, as kubectl proxy does. edit changes each request.
func (s kubeStore) startPlainProxy(edit func(*http.Request)) (addr string) {
	transport := &http.Transport{TLSClientConfig: s.TLSConfig(), MaxIdleConnsPerHost: 64}
	proxy := httptest.NewServer(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "https", Host: s.Addr()})
			edit(r.Out)
		},
		Transport: transport, ErrorLog: log.New(io.Discard, "", 0),
	})
	s.t.Cleanup(func() {
		proxy.CloseClientConnections()
		proxy.Close()
		transport.CloseIdleConnections()
	})
	return proxy.Listener.Addr().String()
}

// kubeTokenRefused swaps the token on its way, because the server caches a valid one for 10s.
func kubeTokenRefused(t *testing.T) *fault {
	s, f := startKube(t)
	var token atomic.Value
	addr := s.startPlainProxy(func(r *http.Request) { r.Header.Set("Authorization", fmt.Sprint("Bearer ", token.Load())) })
	f.open, f.cause = s.open("server: http://"+addr, ""), `authentication.*HTTP 401`
	f.begin, f.end = func() { token.Store("expired") }, func() { token.Store(s.user.Token) }
	f.end()
	return f
}

// kubeOwnClient gives each manager an application's client, whose idle connections never time out.
func kubeOwnClient(t *testing.T) *fault {
	s, f := startKube(t)
	p := servers.StartProxy(t, s.startPlainProxy(func(r *http.Request) { r.Header.Set("Authorization", "Bearer "+s.user.Token) }))
	f.begin = p.Strand
	f.open = func(ctx context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
		transport := &http.Transport{MaxIdleConnsPerHost: 16}
		t.Cleanup(transport.CloseIdleConnections)
		fillPool(ctx, transport, "http://"+p.Addr()+"/version", 8)
		return kubelock.NewLockManager(&http.Client{Transport: transport}, "http://"+p.Addr(), cfg, &kubelock.Options{Namespace: s.Name})
	}
	return f
}

// kubeQuotaReached also writes the quota's status, as its controller would.
func kubeQuotaReached(t *testing.T) *fault {
	s, f := startKube(t)
	const quotas, none = "/api/v1/namespaces/NS/resourcequotas", `{"count/leases.coordination.k8s.io":"0"}`
	setLimit := func(hard string, want int) {
		s.Admin(http.MethodPatch, quotas+"/leases/status", `{"status":{"hard":`+hard+`,"used":`+none+`}}`)
		servers.Until(t, "the API server applies the quota", func() bool {
			status, _, _ := s.Send(s.user.Token, http.MethodPost, s.Leases()+"?dryRun=All", `{"metadata":{"name":"probe"}}`)
			return status == want
		})
	}
	s.Admin(http.MethodPost, quotas, `{"metadata":{"name":"leases"}}`)
	f.begin, f.end = func() { setLimit(none, http.StatusForbidden) }, func() { setLimit("null", http.StatusCreated) }
	f.cause, f.outcomes = `quota.*ResourceQuota`, all(succeeds, extend, release, get, list, closing, heldLock, waiter, election)
	return f
}

func kubeFilesReplaced(t *testing.T) *fault {
	s, f := startKube(t)
	front, file := servers.StartTLSFront(t, s.startPlainProxy(func(*http.Request) {})), filepath.Join(t.TempDir(), "token")
	files, _ := url.ParseQuery(front.Params())
	next := s.NewUser("next", servers.KubeVerbs...)
	replaceFile(t, file, s.user.Token)
	f.open = s.open("server: https://"+front.Addr()+", certificate-authority: "+files.Get("ca"),
		fmt.Sprintf("tokenFile: %s, client-certificate: %s, client-key: %s", file, files.Get("cert"), files.Get("key")))
	f.begin = func() {
		replaceFile(t, file, next.Token)
		front.Rotate()
		s.user.Deny()
	}
	return f
}

// kubeRestored replaces the namespace's Leases by copies, as a backup tool does. The clients
// are cut off meanwhile.
func kubeRestored(t *testing.T) *fault {
	s, f := startKube(t)
	p := servers.StartProxy(t, s.Addr())
	f.open = openURL(s.user.StoreURL(p.Addr()))
	f.witness = f.open
	return restoring(f, func() func() {
		var list struct{ Items []map[string]map[string]any }
		if err := json.Unmarshal([]byte(s.Admin(http.MethodGet, s.Leases(), "")), &list); err != nil {
			t.Fatal(err)
		}
		return func() {
			p.Blackhole()
			defer p.Resume()
			s.Admin(http.MethodDelete, s.Leases(), "")
			for _, lease := range list.Items {
				for _, assigned := range []string{"resourceVersion", "uid", "creationTimestamp", "managedFields"} {
					delete(lease["metadata"], assigned)
				}
				body, _ := json.Marshal(lease) // it came from JSON
				s.Admin(http.MethodPost, s.Leases(), string(body))
			}
		}
	})
}
