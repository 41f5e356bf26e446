package faulttable

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/etcdlock"
	"github.com/go-dlm/dlm/tests/servers"
)

func init() {
	register("etcd",
		row{state: frozen, start: etcdFrozen},
		row{state: deadConnections, start: etcdDeadConnections},
		row{state: clientClosed, start: etcdClientClosed},
		row{state: credentialsRefused, start: etcdCredentialsRefused},
		row{state: authenticationRequired, start: etcdAuthenticationRequired},
		row{state: proxyErrors, variant: "404", start: etcdHTTPErrors(http.StatusNotFound)},
		row{state: proxyErrors, variant: "503", start: etcdHTTPErrors(http.StatusServiceUnavailable)},
		row{state: proxyErrors, variant: "grpc", start: etcdGRPCErrors},
		row{state: nonPrimary, start: etcdLearner},
		row{state: full, start: etcdFull(false)},
		row{state: full, variant: "3.4", start: etcdFull(true)},
		row{state: filesReplaced, start: etcdFilesReplaced},
		row{state: sessionChanged, notApplicable: "a request does not depend on earlier ones on its connection"},
		row{state: limitReached, notApplicable: "etcd has no connection limit; the state full reaches its quota"},
		row{state: restored, start: etcdRestored},
	)
}

// etcdStore is a server with a client that bypasses the faults.
type etcdStore struct {
	*servers.Etcd
	t     *testing.T
	admin *clientv3.Client
}

func startEtcd(t *testing.T, cfg *servers.EtcdConfig) *etcdStore {
	s := &etcdStore{Etcd: servers.StartEtcd(t, cfg), t: t}
	s.admin = s.connect("", "")
	return s
}

// startEtcdWithUsers takes the old version, which can hash passwords cheaply.
func startEtcdWithUsers(t *testing.T) *etcdStore {
	s := startEtcd(t, &servers.EtcdConfig{Old: true, Args: []string{"--bcrypt-cost", "4"}})
	for _, user := range []string{"root", "app"} {
		s.must(s.admin.UserAdd(t.Context(), user, "secret"))
		s.must(s.admin.UserGrantRole(t.Context(), user, "root"))
	}
	s.admin = s.connect("root", "secret")
	etcdlock.EnableTokenRefresh(s.admin)
	return s
}

func (s *etcdStore) connect(user, password string) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{s.Addr()}, Username: user, Password: password, Logger: zap.NewNop()})
	s.must(client, err)
	s.t.Cleanup(func() { _ = client.Close() })
	return client
}

func (s *etcdStore) must(_ any, err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// fault completes f with the witness and the search for tickets.
func (s *etcdStore) fault(f *fault) *fault {
	f.witness = func(_ context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
		return etcdlock.NewLockManager(s.admin, cfg, nil)
	}
	f.leftovers = func() (names []string) {
		// Guard keys sort before this range, and expire with their leases.
		resp, err := s.admin.Get(s.t.Context(), "dlm/\x01", clientv3.WithRange("dlm0"))
		s.must(resp, err)
		for _, kv := range resp.Kvs {
			names = append(names, string(kv.Key))
		}
		return names
	}
	return f
}

func etcdFrozen(t *testing.T) *fault {
	s := startEtcd(t, nil)
	return s.fault(&fault{open: openURL("etcd://" + s.Addr()), begin: s.Pause, end: s.Resume})
}

func etcdDeadConnections(t *testing.T) *fault {
	s := startEtcd(t, nil)
	p := servers.StartProxy(t, s.Addr())
	return s.fault(&fault{open: openURL("etcd://" + p.Addr()), begin: p.Strand, cause: timeoutCause + "|stopped responding"})
}

func etcdClientClosed(t *testing.T) *fault {
	s := startEtcd(t, nil)
	client := s.connect("", "")
	return s.fault(&fault{
		open: func(_ context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
			return etcdlock.NewLockManager(client, cfg, nil)
		},
		begin: func() { s.must(nil, client.Close()) },
	})
}

func etcdCredentialsRefused(t *testing.T) *fault {
	s := startEtcdWithUsers(t)
	s.must(s.admin.AuthEnable(t.Context()))
	setPassword := func(password string) func() {
		return func() { s.must(s.admin.UserChangePassword(t.Context(), "app", password)) }
	}
	return s.fault(&fault{open: openURL("etcd://app:secret@" + s.Addr()), begin: setPassword("other"), end: setPassword("secret")})
}

func etcdAuthenticationRequired(t *testing.T) *fault {
	s := startEtcdWithUsers(t)
	return s.fault(&fault{
		open:  openURL("etcd://" + s.Addr()),
		begin: func() { s.must(s.admin.AuthEnable(t.Context())) },
		end:   func() { s.must(s.admin.AuthDisable(t.Context())) },
	})
}

func etcdHTTPErrors(status int) func(*testing.T) *fault {
	return func(t *testing.T) *fault {
		s := startEtcd(t, nil)
		p := servers.StartProxy(t, s.Addr())
		return s.fault(&fault{
			open: openURL("etcd://" + p.Addr()), begin: divert(p, startErrorServer(t, status)), end: divert(p, s.Addr()),
			cause: fmt.Sprint("HTTP status.* ", status),
		})
	}
}

// etcdGRPCErrors responds with each code in turn, after it has forwarded the transactions.
func etcdGRPCErrors(t *testing.T) *fault {
	s := startEtcd(t, nil)
	front := servers.StartEtcdFront(t, s.Addr())
	var mu sync.Mutex
	var code codes.Code
	respond := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		code = code%codes.Unauthenticated + 1
		status := servers.GRPCStatus(int(code), "no healthy upstream")
		mu.Unlock()
		status.ServeHTTP(w, r)
	})
	return s.fault(&fault{
		open: openURL("etcd://" + front.Addr()), begin: func() { front.Respond(respond) }, end: front.Resume, cause: "no healthy upstream",
	})
}

// etcdLearner takes a learner, because a follower forwards every request.
func etcdLearner(t *testing.T) *fault {
	s := startEtcd(t, &servers.EtcdConfig{Old: true})
	learner, p := servers.StartEtcdLearner(t, s.Etcd), servers.StartProxy(t, s.Addr())
	return s.fault(&fault{open: openURL("etcd://" + p.Addr()), begin: divert(p, learner.Addr()), end: divert(p, s.Addr()), cause: "learner"})
}

func etcdFull(old bool) func(*testing.T) *fault {
	return func(t *testing.T) *fault {
		s, ctx := startEtcd(t, &servers.EtcdConfig{Old: old, Args: []string{"--quota-backend-bytes", "1048576"}}), t.Context()
		fill := func() {
			var err error
			for err == nil {
				_, err = s.admin.Put(ctx, "fill", strings.Repeat("x", 400_000))
			}
			if !errors.Is(err, rpctypes.ErrNoSpace) {
				t.Fatal(err)
			}
		}
		free := func() {
			resp, err := s.admin.Delete(ctx, "fill")
			s.must(resp, err)
			s.must(s.admin.Compact(ctx, resp.Header.Revision, clientv3.WithCompactPhysical()))
			s.must(s.admin.Defragment(ctx, s.Addr()))
			s.must(s.admin.AlarmDisarm(ctx, &clientv3.AlarmMember{}))
		}
		outcomes := all(succeeds, extend, release, get, list, closing, heldLock, waiter, election)
		if old {
			outcomes[acquire] = succeeds // its write is nested, which this version does not count
		}
		return s.fault(&fault{open: openURL("etcd://" + s.Addr()), begin: fill, end: free, cause: "no space", outcomes: outcomes})
	}
}

func etcdFilesReplaced(t *testing.T) *fault {
	s := startEtcdWithUsers(t)
	s.must(s.admin.AuthEnable(t.Context()))
	front, file := servers.StartTLSFront(t, s.Addr(), "h2"), filepath.Join(t.TempDir(), "password")
	s.must(nil, os.WriteFile(file, []byte("secret"), 0o600))
	return s.fault(&fault{
		open: openURL("etcds://app@" + front.Addr() + "?password_file=" + file + "&" + front.Params()),
		begin: func() {
			s.must(nil, os.WriteFile(file, []byte("new"), 0o600))
			s.must(s.admin.UserChangePassword(t.Context(), "app", "new"))
			front.Rotate()
		},
	})
}

func etcdRestored(t *testing.T) *fault {
	s := startEtcd(t, &servers.EtcdConfig{Sync: true}) // or the copy would lack the latest writes
	f := s.fault(&fault{
		open: openURL("etcd://" + s.Addr()), hasSessions: true,
		tokensRepeat: "the token is the revision, and the restore does not bump it", warning: "the cluster's revision went backwards",
	})
	return restoring(f, func() func() {
		restore := s.Snapshot()
		for range 200 { // so that the revision cannot catch up before a client has seen it
			s.must(s.admin.Put(t.Context(), "other", ""))
		}
		return restore
	})
}
