package faulttable

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/consullock"
	"github.com/go-dlm/dlm/tests/servers"
)

func init() {
	register("consul", proxyErrorRows("consul", func(t *testing.T) (string, *fault) {
		s, f := startConsul(t, nil)
		return s.Addr(), f
	})...)
	register("consul",
		row{state: frozen, start: func(t *testing.T) *fault {
			s, f := startConsul(t, nil)
			f.begin, f.end = s.Pause, s.Resume
			return f
		}},
		row{state: deadConnections, start: func(t *testing.T) *fault {
			s, f := startConsul(t, nil)
			p := servers.StartProxy(t, s.Addr())
			f.open, f.begin = openURL("consul://"+p.Addr()), p.Strand
			return f
		}},
		row{state: deadConnections, variant: "own-client-http1", start: func(t *testing.T) *fault { return consulOwnClient(t, false) }},
		row{state: deadConnections, variant: "own-client-http2", start: func(t *testing.T) *fault { return consulOwnClient(t, true) }},
		row{state: clientClosed, notApplicable: "Consul's api.Client cannot be closed"},
		row{state: credentialsRefused, variant: "token", start: consulTokenDeleted},
		row{state: credentialsRefused, variant: "policy", start: func(t *testing.T) *fault {
			s, f := startConsul(t, &servers.ConsulConfig{ACL: true})
			token := s.NewToken(consulRules)
			f.open, f.cause = openURL("consul://:"+token+"@"+s.Addr()), `permission.*key_prefix`
			f.begin, f.end = func() { s.SetRules(token, `key_prefix "other/" { policy = "read" }`) }, func() { s.SetRules(token, consulRules) }
			return f
		}},
		row{state: authenticationRequired, start: consulAnonymousDenied},
		row{state: nonPrimary, start: func(t *testing.T) *fault {
			list := servers.StartConsulCluster(t, 3, &servers.ConsulConfig{DefaultSessions: true, DefaultElections: true})
			leader, follower := servers.ConsulLeader(t, list), list[0]
			if follower == leader {
				follower = list[1]
			}
			return forwardingFollower(consulFault(t, leader), "consul://"+follower.Addr())
		}},
		row{state: full, start: func(t *testing.T) *fault {
			s, f := startConsul(t, nil)
			// Consul exits when it cannot store its Raft term.
			f.begin, f.end, f.cause = s.FillDisk, s.Restart, `connection refused`
			return f
		}},
		row{state: filesReplaced, start: consulFilesReplaced},
		row{state: sessionChanged, notApplicable: "a request does not depend on earlier ones on its connection"},
		row{state: limitReached, start: func(t *testing.T) *fault {
			s, f := startConsul(t, &servers.ConsulConfig{HCL: "limits{http_max_conns_per_client=200}"})
			p := servers.StartProxy(t, s.Addr())
			f.open, f.cause = openURL("consul://"+p.Addr()), "http_max_conns_per_client"
			return crowding(t, f, p, 200)
		}},
		row{state: restored, start: func(t *testing.T) *fault {
			s, f := startConsul(t, nil)
			f.hasSessions = true
			return restoring(f, func() func() {
				snapshot := s.Ask(http.MethodGet, "/v1/snapshot", "")
				return func() { s.Ask(http.MethodPut, "/v1/snapshot", snapshot) }
			})
		}},
	)
}

const consulRules = `key_prefix "dlm/" { policy = "write" } session_prefix "" { policy = "write" } node "dlm-locks" { policy = "write" }`

func startConsul(t *testing.T, cfg *servers.ConsulConfig) (*servers.Consul, *fault) {
	if cfg == nil {
		cfg = &servers.ConsulConfig{}
	}
	cfg.DefaultSessions = true
	s := servers.StartConsul(t, cfg)
	return s, consulFault(t, s)
}

func consulFault(t *testing.T, s *servers.Consul) *fault {
	direct := func(_ context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
		return consullock.OpenLockManager(&consullock.Config{Addresses: []string{s.Addr()}, Token: s.Token(), TLS: s.TLSConfig()}, cfg, nil)
	}
	// A session's key is deleted with it, so an expiry removes that.
	leftovers := func() (keys []string) {
		var tree struct {
			Results []struct{ KV struct{ Key, Session string } }
		}
		if err := json.Unmarshal([]byte(s.Ask(http.MethodPut, "/v1/txn", `[{"KV":{"Verb":"get-tree","Key":"dlm/"}}]`)), &tree); err != nil {
			t.Fatal(err)
		}
		for _, result := range tree.Results {
			if result.KV.Key != "dlm/=s/"+result.KV.Session {
				keys = append(keys, result.KV.Key)
			}
		}
		return keys
	}
	return &fault{open: direct, witness: direct, leftovers: leftovers}
}

// consulOwnClient gives each manager an application's client, whose idle connections
// never time out.
func consulOwnClient(t *testing.T, http2 bool) *fault {
	s, f := startConsul(t, &servers.ConsulConfig{TLS: true})
	p := servers.StartProxy(t, s.Addr())
	f.begin = p.Strand
	f.open = func(ctx context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
		transport := &http.Transport{TLSClientConfig: s.TLSConfig(), ForceAttemptHTTP2: http2, MaxIdleConnsPerHost: 16}
		t.Cleanup(transport.CloseIdleConnections)
		if !http2 {
			fillPool(ctx, transport, "https://"+p.Addr()+"/v1/status/leader", 8)
		}
		client, err := api.NewClient(&api.Config{Address: p.Addr(), Scheme: "https", HttpClient: &http.Client{Transport: transport}})
		if err != nil {
			return nil, err
		}
		return consullock.NewLockManager(client, cfg, nil)
	}
	return f
}

// fillPool leaves n idle connections. Each is in use until its body has been read.
func fillPool(ctx context.Context, transport *http.Transport, url string, n int) {
	for range n {
		req, _ := http.NewRequestWithContext(ctx, http.MethodGet, url, nil) // the URL is valid
		if resp, err := transport.RoundTrip(req); err == nil {
			defer func() {
				_, _ = io.Copy(io.Discard, resp.Body)
				resp.Body.Close()
			}()
		}
	}
}

func consulTokenDeleted(t *testing.T) *fault {
	s, f := startConsul(t, &servers.ConsulConfig{ACL: true})
	token := s.NewToken(consulRules)
	var restore func()
	f.open, f.cause = openURL("consul://:"+token+"@"+s.Addr()), `ACL token.*ACL not found`
	f.begin, f.end = func() { restore = s.DeleteToken(token) }, func() { restore() }
	return f
}

// consulAnonymousDenied takes the rules away from requests without a token. Consul
// then responds to their reads as if there were no keys.
func consulAnonymousDenied(t *testing.T) *fault {
	s, f := startConsul(t, &servers.ConsulConfig{ACL: true})
	s.Ask(http.MethodPut, "/v1/acl/policy", fmt.Sprintf(`{"Name":"locks","Rules":%q}`, consulRules))
	setPolicies := func(policies string) func() {
		return func() {
			s.Ask(http.MethodPut, "/v1/acl/token/00000000-0000-0000-0000-000000000002", `{"Policies":`+policies+`}`)
		}
	}
	f.open, f.cause = openURL("consul://"+s.Addr()), `permission.*the token needs`
	f.begin, f.end = setPolicies(`[]`), setPolicies(`[{"Name":"locks"}]`)
	f.end()
	return f
}

func consulFilesReplaced(t *testing.T) *fault {
	s, f := startConsul(t, &servers.ConsulConfig{ACL: true})
	front, file, old := servers.StartTLSFront(t, s.Addr()), filepath.Join(t.TempDir(), "token"), s.NewToken(consulRules)
	replaceFile(t, file, old)
	f.open = openURL("consuls://" + front.Addr() + "?token_file=" + file + "&" + front.Params())
	f.begin = func() {
		replaceFile(t, file, s.NewToken(consulRules))
		front.Rotate()
		s.DeleteToken(old)
	}
	return f
}
